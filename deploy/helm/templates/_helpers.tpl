{{- define "meridian.name" -}}
{{- $default := ternary .Release.Name (printf "%s-meridian" .Release.Name) (contains "meridian" .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default $default -}}
{{- /* The longest suffix has 15 characters, and a label holds 63. Truncation could give two releases one name. */ -}}
{{- if or (gt (len $name) 48) (not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name)) -}}
{{- fail (printf "the name %s must be a DNS label of at most 48 characters that begins with a letter: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "meridian.releaseLabels" -}}
app.kubernetes.io/name: meridian
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "meridian.labels" -}}
{{ include "meridian.releaseLabels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Selects the nodes' pods, and not those of the Jobs. */}}
{{- define "meridian.selector" -}}
{{ include "meridian.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "meridian.serviceHost" -}}
{{ include "meridian.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "meridian.peerDomain" -}}
{{ .Values.peers.domain | default (printf "%s-peers.%s.svc.%s" (include "meridian.name" .) .Release.Namespace .Values.clusterDomain) }}
{{- end }}

{{/* Only the first three pods are seeds, so that scaling does not change the pod template and restart every pod. */}}
{{- define "meridian.join" -}}
{{- $seeds := list -}}
{{- range until (int (min .Values.replicas 3)) -}}
{{- $seeds = append $seeds (printf "%s-%d.%s:7400" (include "meridian.name" $) . (include "meridian.peerDomain" $)) -}}
{{- end -}}
{{- concat $seeds .Values.peers.join | uniq | join "," -}}
{{- end }}

{{- define "meridian.secretName" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "meridian.name" .)) }}
{{- end }}

{{- define "meridian.tlsSecretName" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "meridian.name" .)) }}
{{- end }}

{{/* Says whether the running pods have certificates: "tls" or "plaintext". It is empty if Helm finds none. */}}
{{- define "meridian.running" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "meridian.name" .) -}}
{{- $volumes := list -}}
{{- range .spec.template.spec.volumes }}{{ $volumes = append $volumes .name }}{{ end -}}
{{- has "tls" $volumes | ternary "tls" "plaintext" -}}
{{- end -}}
{{- end }}

{{/* The open ports for clients, as a map from name to number. */}}
{{- define "meridian.clientPorts" -}}
{{- if .Values.tls.allowPlaintextClients }}
redis: 6379
http: 8079
{{- end }}
rediss: 6380
https: 8443
{{- end }}

{{- define "meridian.servicePorts" -}}
{{- range $name, $port := include "meridian.clientPorts" . | fromYaml }}
- name: {{ $name }}
  port: {{ $port }}
  targetPort: {{ $name }}
{{- end }}
{{- end }}

{{- define "meridian.endpoints" -}}
{{- $host := include "meridian.serviceHost" . -}}
{{- if .Values.endpoints.urls -}}
{{ join " " .Values.endpoints.urls }}
{{- else -}}
rediss://{{ $host }}:6380 https://{{ $host }}:8443
{{- end -}}
{{- end }}

{{/* Rejects combinations of values that the schema cannot describe. */}}
{{- define "meridian.validate" -}}
{{- if and (not .Values.peers.join) (lt (int .Values.replicas) (int .Values.init.replication)) -}}
{{- fail "replicas must be at least init.replication, or shards would lack replicas" -}}
{{- end -}}
{{- if and .Values.peers.join (not .Values.auth.existingSecret) -}}
{{- fail "peers.join needs auth.existingSecret, because all releases of a cluster must have the same secrets" -}}
{{- end -}}
{{- range $setting, $_ := .Values.settings -}}
{{- if hasPrefix "maxmemory" $setting -}}
{{- fail (printf "settings.%s is no startup setting: use CONFIG SET" $setting) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.auth.existingSecret (not .Values.tls.existingSecret) -}}
{{- fail "auth.existingSecret needs tls.existingSecret: the chart generates certificates only with the password" -}}
{{- end -}}
{{- $isMixed := and (eq .Values.tls.nodes "prefer") .Values.tls.allowPlaintextClients -}}
{{- if and (eq (include "meridian.running" .) "plaintext") (not $isMixed) -}}
{{- fail "the running pods have no TLS: upgrade with tls.nodes=prefer and tls.allowPlaintextClients=true, and then without tls.nodes" -}}
{{- end -}}
{{- end }}
