{{- $name := include "meridian.name" . }}
{{- $variables := dict "STATEFUL_SET" $name "PEER_DOMAIN" (include "meridian.peerDomain" .) "REPLICAS" .Values.replicas }}
{{- if .Values.hooks.upgradeCheck }}
# A rollback skips this check, because it is the remedy for a pod that an upgrade has broken.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-upgrade-check
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  template: {{- include "meridian.jobTemplate" (list . "upgrade-check" $variables) | nindent 4 }}
{{- end }}
{{- if .Values.hooks.scaleDown }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  template: {{- include "meridian.jobTemplate" (list . "scale-down" $variables) | nindent 4 }}
{{- end }}
