{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "meridian.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
spec:
  # Any two pods may hold the quorum of a shard, however many pods there are.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "meridian.selector" . | nindent 6 }}
{{- end }}
