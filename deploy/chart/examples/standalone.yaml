# One server as a cache, with a password in the values and a user for the application.
replicas: 1
auth:
  password: 'open "sesame" $HOME'
  acl:
    enabled: true
    users:
      - {username: app, password: app secret, keys: "~app:*", commands: +@all -@admin -@dangerous}
config:
  maxmemory: 1Gi
  maxmemory-policy: allkeys-lru
persistence:
  size: 4Gi
