{{- include "meridian.validate" . -}}
{{- $name := include "meridian.name" . -}}
{{- $ports := include "meridian.clientPorts" . | fromYaml -}}
{{- $secrets := include "meridian.nodeSecrets" . | fromYaml -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod is ready without a quorum, so the pods must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels: {{- include "meridian.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "meridian.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "meridian.podSpec" . | nindent 6 }}
      {{- include "meridian.accessVolumes" . | nindent 6 }}
        {{- range $volume, $source := $secrets }}
        - name: {{ $volume }}
          secret:
            secretName: {{ quote $source.secret }}
            defaultMode: 288
        {{- end }}
        # The root is read-only, and imports and migrations need temporary files.
        - name: tmp
          emptyDir: {}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      # The margin is for the transfer of leaderships.
      terminationGracePeriodSeconds: {{ add .Values.shutdown.delaySeconds .Values.shutdown.drainSeconds 30 }}
      {{- if or .Values.nodeAffinity (ne .Values.spread.hosts "none") }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- if eq .Values.spread.hosts "required" }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "meridian.selector" . | nindent 18 }}
        {{- else if eq .Values.spread.hosts "preferred" }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "meridian.selector" . | nindent 20 }}
        {{- end }}
      {{- end }}
      {{- if ne .Values.spread.zones "none" }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{- include "meridian.selector" . | nindent 14 }}
      {{- end }}
      initContainers:
        - name: prepare
          {{- include "meridian.container" . | nindent 10 }}
          command: {{- include "meridian.script" (list . "prepare") | nindent 12 }}
          env:
            {{- include "meridian.accessEnv" . | nindent 12 }}
            - { name: MERIDIAN_DATA, value: /var/lib/meridian/data }
          volumeMounts:
            {{- include "meridian.accessMounts" . | nindent 12 }}
            - { name: data, mountPath: /var/lib/meridian }
          resources: {{- toYaml .Values.resources | nindent 12 }}
      containers:
        - name: meridian
          {{- include "meridian.container" . | nindent 10 }}
          command: [sh, -c, 'exec meridian start --zone "${ZONE:-unknown}"']
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: ZONE
              {{- if .Values.zone }}
              value: {{ quote .Values.zone }}
              {{- else }}
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
              {{- end }}
            {{- include "meridian.accessEnv" . | nindent 12 }}
            - { name: MERIDIAN_DATA, value: /var/lib/meridian/data }
            - { name: MERIDIAN_REGION, value: {{ quote .Values.region }} }
            - { name: MERIDIAN_PASSWORD_FILE, value: /etc/meridian/auth/password }
            - { name: MERIDIAN_ADVERTISE, value: "$(POD_NAME).{{ include "meridian.peerDomain" . }}:7400" }
            # For the startup probe, and for commands in `kubectl exec`.
            - { name: MERIDIAN_ADDRESS, value: "$(MERIDIAN_ADVERTISE)" }
            # The state of `meridian migrate` outlasts the pod.
            - { name: XDG_STATE_HOME, value: /var/lib/meridian/state }
            - { name: MERIDIAN_LISTEN, value: "0.0.0.0:7400" }
            - { name: MERIDIAN_METRICS_LISTEN, value: "0.0.0.0:7490" }
            # An empty address closes a port that the image opens by default.
            {{- range $setting, $port := dict "CLIENT" "redis" "CLIENT_TLS" "rediss" "HTTP" "http" "HTTPS" "https" }}
            - { name: MERIDIAN_{{ $setting }}_LISTEN, value: "{{ with get $ports $port }}0.0.0.0:{{ . }}{{ end }}" }
            {{- end }}
            {{- if not (hasKey .Values.settings "cluster_listen") }}
            - { name: MERIDIAN_CLUSTER_LISTEN, value: "" }
            {{- end }}
            {{- if .Values.tls.clientSecret }}
            - { name: MERIDIAN_TLS_CERT, value: /etc/meridian/client-tls/tls.crt }
            - { name: MERIDIAN_TLS_KEY, value: /etc/meridian/client-tls/tls.key }
            {{- end }}
            {{- range $volume, $source := $secrets }}
            - { name: {{ $source.variable }}, value: /etc/meridian/{{ $volume }}/{{ $source.file }} }
            {{- end }}
            - { name: MERIDIAN_SHUTDOWN_DELAY, value: "{{ .Values.shutdown.delaySeconds }}s" }
            - { name: MERIDIAN_DRAIN_TIMEOUT, value: "{{ .Values.shutdown.drainSeconds }}s" }
            {{- range $setting, $value := .Values.settings }}
            - name: MERIDIAN_{{ upper $setting }}
              {{- if kindIs "slice" $value }}
              value: {{ join "," $value | quote }}
              {{- else }}
              {{- /* Without toJson, a large number would get an exponent. */}}
              value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
              {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with (.Values.s3).existingSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: peers, containerPort: 7400 }
            - { name: metrics, containerPort: 7490 }
            {{- range $port, $number := $ports }}
            - { name: {{ $port }}, containerPort: {{ $number }} }
            {{- end }}
          # Holds back readiness, and so a rolling update and further evictions, until the replicas are back.
          startupProbe:
            exec:
              command: {{- include "meridian.script" (list . "caught-up") | nindent 16 }}
            initialDelaySeconds: {{ .Values.peers.dnsCacheSeconds }}
            periodSeconds: 5
            timeoutSeconds: 30
            # A restart helps neither a node that replays a long log nor one that waits for a quorum.
            failureThreshold: 1000000
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts:
            {{- include "meridian.accessMounts" . | nindent 12 }}
            {{- if .Values.tls.clientSecret }}
            - { name: client-tls, mountPath: /etc/meridian/client-tls, readOnly: true }
            {{- end }}
            {{- range $volume, $_ := $secrets }}
            - { name: {{ $volume }}, mountPath: /etc/meridian/{{ $volume }}, readOnly: true }
            {{- end }}
            - { name: data, mountPath: /var/lib/meridian }
            - { name: tmp, mountPath: /tmp }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
