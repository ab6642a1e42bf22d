# A sharded cluster with mutual TLS. All secrets exist already, as Argo CD needs it. Only labelled pods may connect.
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
