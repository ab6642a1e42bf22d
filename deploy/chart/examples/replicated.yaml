# Three pods in different zones that behave as one Redis, with a generated password, a service for the leader, and metrics.
replicas: 3
podAntiAffinityPreset: hard
leaderService:
  enabled: true
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
persistence:
  storageClass: fast
  size: 50Gi
metrics:
  enabled: true
  serviceMonitor:
    enabled: true
    additionalLabels: {release: prometheus}
