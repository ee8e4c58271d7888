apiVersion: v1
kind: Service
metadata:
  name: {{ include "meridian.name" . }}-peers
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "meridian.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
  {{- with .Values.peers.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "meridian.selector" . | nindent 4 }}
  ports:
    - { name: peers, port: 7400, targetPort: peers }
    - { name: metrics, port: 7490, targetPort: metrics }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "meridian.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: {{- include "meridian.selector" . | nindent 4 }}
  ports: {{- include "meridian.servicePorts" . | trim | nindent 4 }}
{{- if .Values.externalService.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "meridian.name" . }}-external
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
  {{- with .Values.externalService.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.externalService.type }}
  externalTrafficPolicy: {{ .Values.externalService.externalTrafficPolicy }}
  {{- with .Values.externalService.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "meridian.selector" . | nindent 4 }}
  ports: {{- include "meridian.servicePorts" . | trim | nindent 4 }}
{{- end }}
