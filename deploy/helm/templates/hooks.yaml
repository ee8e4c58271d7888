{{- $name := include "meridian.name" . }}
{{- $variables := dict
  "STATEFUL_SET" $name
  "PEER_DOMAIN" (include "meridian.peerDomain" .)
  "REPLICAS" .Values.replicas
  "REPLICATION" .Values.init.replication }}
{{- /* Hooks run before Helm creates the Secret with the first certificates. */}}
{{- $root := merge (dict "withoutTls" (eq (include "meridian.running" .) "plaintext")) . }}
{{- $hooks := list }}
{{- if .Values.hooks.upgradeCheck }}
{{- /* A rollback skips this check, because it is the remedy for a pod that an upgrade has broken. */}}
{{- $hooks = append $hooks (dict "script" "upgrade-check" "events" "pre-upgrade") }}
{{- end }}
{{- if .Values.hooks.scaleDown }}
{{- $hooks = append $hooks (dict "script" "drain" "events" "pre-upgrade,pre-rollback") }}
{{- $hooks = append $hooks (dict "script" "remove" "events" "post-upgrade,post-rollback") }}
{{- end }}
{{- range $weight, $hook := $hooks }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $hook.script }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "meridian.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook.events }}
    helm.sh/hook-weight: {{ quote $weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 86400
  template: {{- include "meridian.jobTemplate" (list $root $hook.script $variables) | nindent 4 }}
{{- end }}
