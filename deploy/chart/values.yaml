# docs/kubernetes.md explains these values. The folder `examples` has complete sets.

# Number of pods. Change only this number to scale out or in.
replicas: 3
# standalone, replication (all pods behave as one Redis) or cluster (sharded).
# Empty: standalone for one pod, else replication.
architecture: ""
# Number of replicas of each shard: 1, 3 or 5. Only used during the first installation.
replicationFactor: 3

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

# The image built from deploy/Containerfile. Without a registry, the image from deploy/image must be preloaded on the machines.
image:
  registry: ""
  repository: aryavarth
  # Defaults to the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # Names of image pull secrets.
  pullSecrets: []

# Settings of the server (docs/configuration.md), such as `maxmemory: 2Gi`. A hook checks them before pods change.
config: {}
# Further options of `aryavarth serve`.
extraFlags: []
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []

# Initializes a new Helm release from a backup (docs/backups.md). Only `helm install` restores data, so a volume that is lost
# later is not restored.
restore:
  # The URL of `backup-to` or of `aryavarth backup`, such as s3://backups/kv?region=eu-west-1. The credentials go into `extraEnvVars`.
  from: ""
  # The point in time to restore, in UTC, such as "2026-12-21T10:15:00Z". Defaults to the latest available.
  until: ""
  # The id from `aryavarth backups`, if several stores have written to the URL.
  history: ""

auth:
  enabled: true
  # The password of the `default` user. If empty, one is generated on installation and kept across upgrades and reinstallations.
  password: ""
  existingSecret: ""
  existingSecretPasswordKey: redis-password
  # Whether the Sentinel port needs the password, too.
  sentinel: false
  acl:
    enabled: false
    # Each user has `username`, and may have `password`, `enabled` ("on"), `commands` ("+@all"), `keys` ("~*") and `channels` ("&*").
    users: []
    # A secret with a key for each user name, instead of `password`.
    userSecret: ""

# These values apply to the architectures replication and cluster.
cluster:
  # The secret with which nodes authenticate each other. If empty, one is generated and kept in the same way as the password.
  existingSecret: ""
  existingSecretKey: cluster-secret
  # A fixed number of shards for a new sharded cluster. 0: the number grows with the pods.
  shards: 0
  # Time limit of the hook that drains pods before a scale-in.
  drainTimeoutSeconds: 3600

# With TLS, the client port and the Sentinel port accept only TLS. Traffic between nodes is always encrypted.
tls:
  enabled: false
  # Whether clients must present a certificate.
  authClients: true
  existingSecret: ""
  certFilename: tls.crt
  certKeyFilename: tls.key
  certCAFilename: ca.crt

service:
  type: ClusterIP
  ports:
    redis: 6379
    sentinel: 26379
  annotations: {}
  loadBalancerSourceRanges: []

# Sentinel support. Applies only to the replication architecture.
sentinel:
  enabled: true
  masterSet: mymaster

# A service that routes only to the leader, whose pod is labelled by a sidecar. Applies only to the replication architecture.
leaderService:
  enabled: false
  # Any image with kubectl in its PATH.
  image: registry.k8s.io/kubectl:v1.34.3
  resources:
    requests: {cpu: 10m, memory: 32Mi}

persistence:
  # Only a standalone server can run without a volume.
  enabled: true
  # Empty: the default class. "-": no class.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  size: 8Gi
  annotations: {}

resources:
  requests: {cpu: 250m, memory: 512Mi}

# soft: pods prefer different zones and machines. hard: pods need different machines, and an even spread over zones.
podAntiAffinityPreset: soft
# `affinity` and `topologySpreadConstraints` override the preset.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

podSecurityContext:
  enabled: true
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
containerSecurityContext:
  enabled: true
  runAsUser: 999
  runAsGroup: 999
  runAsNonRoot: true
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}

serviceAccount:
  create: true
  name: ""
  annotations: {}

# The startup and the liveness probe ask /healthz. The readiness probe asks /readyz.
startupProbe: {enabled: true, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 90}
livenessProbe: {enabled: true, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
readinessProbe: {enabled: true, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 3}
# How long a restarted pod must be ready before an upgrade stops the next one.
minReadySeconds: 5
# How long a node still serves after Kubernetes has begun to remove it from the services.
shutdownDelaySeconds: 5
# A node waits up to 300 seconds for other nodes to catch up.
terminationGracePeriodSeconds: 420

# A standalone server gets no disruption budget, because it would either block every node drain or protect nothing.
pdb:
  create: true
  maxUnavailable: 1

networkPolicy:
  enabled: true
  # If false, only pods of this namespace with the label `FULLNAME-client: "true"` reach the client ports.
  allowExternal: true
  extraIngress: []

metrics:
  # Whether other pods may read metrics and status (port 9121). The console stays closed to them: see config.admin-console.
  enabled: false
  serviceMonitor:
    enabled: false
    # Defaults to the release's namespace.
    namespace: ""
    interval: 30s
    scrapeTimeout: ""
    additionalLabels: {}
    relabelings: []
    metricRelabelings: []
