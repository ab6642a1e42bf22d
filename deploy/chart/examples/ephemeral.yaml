# One server for tests, without a password. Its data ends with the pod.
replicas: 1
auth:
  enabled: false
persistence:
  enabled: false
config:
  durability: os
