# A new cluster restored from another cluster's backup as of 10:15 UTC. It writes its own backups to a different prefix.
architecture: cluster
restore:
  from: s3://backups/kv?region=eu-west-1
  until: "2026-12-21T10:15:00Z"
config:
  backup-to: s3://backups/kv-restored?region=eu-west-1
extraEnvVars:
  - {name: AWS_ACCESS_KEY_ID, valueFrom: {secretKeyRef: {name: kv-s3, key: AWS_ACCESS_KEY_ID}}}
  - {name: AWS_SECRET_ACCESS_KEY, valueFrom: {secretKeyRef: {name: kv-s3, key: AWS_SECRET_ACCESS_KEY}}}
