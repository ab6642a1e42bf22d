# A single server for tests, without a password. Its data is lost when the pod is deleted.
replicas: 1
auth:
  enabled: false
persistence:
  enabled: false
config:
  durability: os
