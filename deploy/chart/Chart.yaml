apiVersion: v2
name: aryavarth
description: A durable key-value store that speaks the protocol of Redis, as one server, a replicated server or a sharded cluster
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.28.0-0"
keywords: [redis, valkey, key-value, database]
annotations:
  licenses: MIT OR Apache-2.0
