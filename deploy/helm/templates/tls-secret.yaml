{{- if not .Values.tls.existingSecret }}
{{- $name := include "meridian.tlsSecretName" . }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if and (not $existing) (eq (include "meridian.running" .) "tls") }}
{{- fail (printf "the Secret %s is missing, and the running nodes would reject a new CA: restore it, or set tls.existingSecret" $name) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
  annotations:
    # The cluster outlives the release in its volumes, and its clients trust this CA.
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  {{- if $existing }}
  {{- toYaml $existing.data | nindent 2 }}
  {{- else }}
  {{- $service := include "meridian.name" . }}
  {{- $inNamespace := printf "%s.%s" $service .Release.Namespace }}
  {{- $pods := printf "*.%s" (include "meridian.peerDomain" .) }}
  {{- $hosts := list (include "meridian.serviceHost" .) $service $inNamespace (print $inNamespace ".svc") $pods }}
  {{- /* The CA's key is not kept, so nobody can issue another certificate. Both last for ten years. */}}
  {{- $ca := genCA (print $service " CA") 3650 }}
  {{- $node := genSignedCert $service nil $hosts 3650 $ca }}
  ca.crt: {{ $ca.Cert | b64enc | quote }}
  tls.crt: {{ $node.Cert | b64enc | quote }}
  tls.key: {{ $node.Key | b64enc | quote }}
  {{- end }}
{{- end }}
