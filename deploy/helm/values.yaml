# The manual is in docs/topics/kubernetes.md.

# Required: an image from deploy/docker/Dockerfile or Dockerfile.binary. The chart needs its shell.
image:
  repository: ""
  # The default is the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. Change it with `helm upgrade`: `kubectl scale` does not move the data off the pods that it deletes.
replicas: 3

# The prefix of all names. The default is the release's name, with "-meridian" unless it contains that word.
fullnameOverride: ""

region: local
# The zone of all pods. If it is empty, each pod takes its label topology.kubernetes.io/zone, which Kubernetes 1.35
# and later copy from the machine. A pod without that label is in the zone "unknown".
zone: ""

# The arguments of `meridian init`. They do not change an existing cluster.
init:
  enabled: true
  shards: 1
  # Also the number of nodes that a scale-down must leave.
  replication: 3

# Further startup settings, for example {log_format: json, proxy_protocol_from: [10.0.0.0/24]}.
# Sentinel clients need {sentinel_listen: "0.0.0.0:26379"}, and connect to the pods by their names.
settings:
  # The client port is a single server to every client. Redis Cluster clients on that port need `single`.
  client_topology: none

auth:
  # A Secret with the keys `password` and `cluster-secret`. If it is empty, the chart generates one.
  # Required wherever Helm cannot read the Kubernetes cluster: with `helm template`, and so with Argo CD.
  existingSecret: ""

tls:
  # A Secret with the keys ca.crt, tls.crt and tls.key. If it is empty, the chart generates one for the names of the
  # Service and the pods, which is valid for ten years. Required with auth.existingSecret.
  existingSecret: ""
  # "prefer" also allows plaintext between nodes, while TLS is rolled out to a running cluster.
  nodes: require
  # A Secret with the keys tls.crt and tls.key, to present another certificate to clients, such as those outside.
  clientSecret: ""
  # Keeps the plaintext ports for clients open beside the TLS ports.
  allowPlaintextClients: false

encryption:
  # A Secret with the key `key`, a file from `meridian key create`. It encrypts the nodes' volumes.
  dataSecret: ""
  # The same for scheduled backups, and for the backup commands in `kubectl exec`.
  backupSecret: ""

s3:
  # A Secret whose keys are AWS_ variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # A Secret with the key ca.crt, for a service with a private CA.
  caSecret: ""

# The Service for clients inside the Kubernetes cluster.
service:
  annotations: {}

# A second Service, for clients outside the Kubernetes cluster.
externalService:
  enabled: false
  type: LoadBalancer
  annotations: {}
  # "Local" preserves the clients' addresses, for allow-lists, login throttling and the audit log.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: []

# The addresses that `meridian db env` prints for this region. Every upgrade that changes the setup Job sets them again.
endpoints:
  enabled: true
  # A Redis URL, an HTTP URL or one of each. The default is the Service for clients inside the Kubernetes cluster.
  urls: []

clusterDomain: cluster.local

peers:
  # Each pod advertises POD.DOMAIN. The default is the domain of the headless Service.
  domain: ""
  # Nodes of the same meridian cluster in other releases, as HOST:PORT.
  join: []
  # Annotations of the headless Service.
  annotations: {}
  # How long DNS caches may serve a pod's previous address. A new pod is not ready before that time has passed.
  dnsCacheSeconds: 35

# Both need a running cluster. Argo CD runs them before the installation too, so disable them for its first sync.
hooks:
  # Refuses an upgrade while a replica is missing, because restarting another pod could cost a shard its quorum.
  upgradeCheck: true
  # Drains the nodes whose pods a lower `replicas` deletes, and removes them from the cluster afterwards.
  scaleDown: true

shutdown:
  # How long a terminating pod keeps serving, while Services and load balancers stop sending it clients.
  delaySeconds: 10
  # How long its clients may then take to finish their commands.
  drainSeconds: 10

# Kubernetes does not let these change after the installation.
persistence:
  size: 20Gi
  # The default is the default StorageClass.
  storageClass: ""

# All data is in memory: see docs/guide/memory.md.
resources:
  requests:
    cpu: "1"
    memory: 2Gi

jobResources:
  requests:
    cpu: 50m
    memory: 64Mi
  limits:
    memory: 256Mi

# Each is "required", "preferred" or "none".
spread:
  # At most one pod per machine.
  hosts: required
  # Equally many pods per zone. "required" needs the label topology.kubernetes.io/zone on the machines.
  zones: preferred

podDisruptionBudget:
  enabled: true

# These resources need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # The alerts of deploy/alerts.yml. They cover all jobs, so enable them in one release per Prometheus.
  rules: false
  # The label `job`, one per meridian cluster. The alerts expect it to begin with "meridian".
  job: meridian
  interval: 15s
  # The labels by which Prometheus selects the two resources.
  labels: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 7400
  runAsGroup: 7400
  fsGroup: 7400
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]

# These apply to the nodes' pods and to the Jobs.
serviceAccountName: ""
nodeSelector: {}
tolerations: []
priorityClassName: ""

# These apply to the nodes' pods only.
podLabels: {}
podAnnotations: {}
nodeAffinity: {}
extraEnv: []
# Such as a directory for backups that all pods share. The mounts apply to the node's container.
extraVolumes: []
extraVolumeMounts: []
