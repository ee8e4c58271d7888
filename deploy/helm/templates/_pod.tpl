{{/* The parts that the nodes' pods share with those of the Jobs. */}}

{{- define "meridian.podSpec" -}}
automountServiceAccountToken: false
# The variables for a Service named meridian-… could collide with the settings.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "serviceAccountName" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "meridian.accessVolumes" -}}
volumes:
  - name: auth
    secret:
      secretName: {{ include "meridian.secretName" . | quote }}
      defaultMode: 288 # 0440
  {{- if not .withoutTls }}
  - name: tls
    secret:
      secretName: {{ include "meridian.tlsSecretName" . | quote }}
      defaultMode: 288
  {{- end }}
  {{- with .Values.tls.clientSecret }}
  - name: client-tls
    secret:
      secretName: {{ quote . }}
      defaultMode: 288
  {{- end }}
{{- end }}

{{/*
The Secrets that only the node's container mounts, each below /etc/meridian, with the variable that names its file.
`helm upgrade --reuse-values` from an earlier chart lacks these values.
*/}}
{{- define "meridian.nodeSecrets" -}}
{{- with (.Values.encryption).dataSecret }}
data-key: { secret: {{ quote . }}, variable: MERIDIAN_KEY_FILE, file: key }
{{- end }}
{{- with (.Values.encryption).backupSecret }}
backup-key: { secret: {{ quote . }}, variable: MERIDIAN_BACKUP_KEY_FILE, file: key }
{{- end }}
{{- with (.Values.s3).caSecret }}
s3-ca: { secret: {{ quote . }}, variable: AWS_CA_BUNDLE, file: ca.crt }
{{- end }}
{{- end }}

{{- define "meridian.container" -}}
image: "{{ required "image.repository is required" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "meridian.accessMounts" -}}
- { name: auth, mountPath: /etc/meridian/auth, readOnly: true }
{{- if not .withoutTls }}
- { name: tls, mountPath: /etc/meridian/tls, readOnly: true }
{{- end }}
{{- end }}

{{/* How nodes and administration commands find the cluster and authenticate to it. */}}
{{- define "meridian.accessEnv" -}}
- { name: MERIDIAN_JOIN, value: {{ include "meridian.join" . | quote }} }
- { name: MERIDIAN_CLUSTER_SECRET_FILE, value: /etc/meridian/auth/cluster-secret }
{{- if not .withoutTls }}
- { name: MERIDIAN_NODE_CA, value: /etc/meridian/tls/ca.crt }
- { name: MERIDIAN_NODE_CERT, value: /etc/meridian/tls/tls.crt }
- { name: MERIDIAN_NODE_KEY, value: /etc/meridian/tls/tls.key }
- { name: MERIDIAN_NODE_TLS, value: {{ .Values.tls.nodes }} }
{{- end }}
{{- end }}

{{/*
The command that runs a file of scripts/. Takes (list $ NAME). The text is inline, because hooks run before Helm
updates a ConfigMap, and old pods would run the scripts of a new ConfigMap.
*/}}
{{- define "meridian.script" -}}
{{- $files := (first .).Files -}}
- sh
- -c
- |
  {{- print ($files.Get "scripts/common.sh") "\n" ($files.Get (printf "scripts/%s.sh" (last .))) | trim | nindent 2 }}
{{- end }}

{{/* The pod template of a Job. Takes (list $ SCRIPT VARIABLES). */}}
{{- define "meridian.jobTemplate" -}}
{{- $root := index . 0 -}}
{{- $script := index . 1 -}}
metadata:
  labels:
    {{- include "meridian.releaseLabels" $root | nindent 4 }}
    app.kubernetes.io/component: {{ $script }}
spec:
  restartPolicy: Never
  {{- include "meridian.podSpec" $root | nindent 2 }}
  {{- include "meridian.accessVolumes" $root | nindent 2 }}
  containers:
    - name: {{ $script }}
      {{- include "meridian.container" $root | nindent 6 }}
      command: {{- include "meridian.script" (list $root $script) | nindent 8 }}
      env:
        {{- include "meridian.accessEnv" $root | nindent 8 }}
        {{- range $name, $value := index . 2 }}
        - { name: {{ $name }}, value: {{ quote $value }} }
        {{- end }}
      volumeMounts: {{- include "meridian.accessMounts" $root | nindent 8 }}
      resources: {{- toYaml $root.Values.jobResources | nindent 8 }}
{{- end }}
