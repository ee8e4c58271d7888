{{- if and .Values.replicas (or .Values.init.enabled .Values.endpoints.enabled) }}
{{- $name := include "meridian.name" . }}
{{- $variables := dict
  "INIT_ADDRESS" (.Values.init.enabled | ternary (printf "%s-0.%s:7400" $name (include "meridian.peerDomain" .)) "")
  "INIT_SHARDS" .Values.init.shards
  "INIT_REPLICATION" .Values.init.replication
  "REGION" .Values.region
  "ENDPOINTS" (.Values.endpoints.enabled | ternary (include "meridian.endpoints" .) "") }}
{{- $template := include "meridian.jobTemplate" (list . "setup" $variables) }}
# This is no hook: `helm install --wait` runs post-install hooks once the pods are ready, and they wait for this Job.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job's template is immutable, so a new template gets a new name.
  name: {{ $name }}-setup-{{ sha256sum $template | trunc 8 }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
spec:
  backoffLimit: 20
  activeDeadlineSeconds: 86400
  template: {{- $template | nindent 4 }}
{{- end }}
