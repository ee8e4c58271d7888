{{- $labels := merge (include "meridian.labels" . | fromYaml) .Values.monitoring.labels }}
{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "meridian.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "meridian.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ quote .Values.monitoring.job }} }
        - { action: replace, targetLabel: region, replacement: {{ quote .Values.region }} }
        # The default is the pod's address, which would begin new series at every restart.
        - action: replace
          targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
          replacement: ${1}.{{ include "meridian.peerDomain" . }}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "meridian.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  {{- $groups := (.Files.Get "alerts.yml" | fromYaml).groups }}
  groups: {{- required "the chart's alerts.yml must be a symbolic link to deploy/alerts.yml" $groups | toYaml | nindent 4 }}
{{- end }}
