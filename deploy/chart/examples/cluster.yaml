# A sharded cluster with mutual TLS. It uses existing secrets, which Argo CD requires. Only labelled pods may connect.
architecture: cluster
replicas: 3
auth:
  existingSecret: kv-secrets
  acl:
    enabled: true
    userSecret: kv-users
    users:
      - {username: app, keys: "~app:*", commands: +@all -@admin -@dangerous}
cluster:
  existingSecret: kv-secrets
tls:
  enabled: true
  existingSecret: kv-tls
networkPolicy:
  allowExternal: false
