# A new cluster with the keys of another one at 10:15 UTC, which writes its own backups to another prefix.
architecture: cluster
restore:
  from: s3://backups/kv?region=eu-west-1
  until: "2026-12-21T10:15:00Z"
config:
  backup-to: s3://backups/kv-restored?region=eu-west-1
extraEnvVars:
  - {name: AWS_ACCESS_KEY_ID, valueFrom: {secretKeyRef: {name: kv-s3, key: AWS_ACCESS_KEY_ID}}}
  - {name: AWS_SECRET_ACCESS_KEY, valueFrom: {secretKeyRef: {name: kv-s3, key: AWS_SECRET_ACCESS_KEY}}}
