{{- if not .Values.auth.existingSecret }}
{{- $name := include "meridian.secretName" . }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if and (not $existing) (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "meridian.name" .)) }}
{{- fail (printf "the Secret %s is missing, and the running nodes would reject a new one: restore it, or set auth.existingSecret" $name) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release too, and their cluster needs these secrets.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- if $existing }}
  {{- toYaml $existing.data | nindent 2 }}
  {{- else }}
  password: {{ randAlphaNum 32 | b64enc | quote }}
  cluster-secret: {{ randAlphaNum 48 | b64enc | quote }}
  {{- end }}
{{- end }}
