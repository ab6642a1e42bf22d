# A replicated server with TLS. Clients need no certificate. The Sentinel port needs the password.
replicas: 3
auth:
  sentinel: true
tls:
  enabled: true
  authClients: false
  existingSecret: kv-tls
