"""redis-py or valkey-py, as the argument says: the calls that go to all masters."""

import importlib
import os
import sys

NAME = sys.argv[1]
Cluster = getattr(importlib.import_module(f"{NAME}.cluster"), f"{NAME.title()}Cluster")
KEYS = sorted(f"key{number}".encode() for number in range(300))
LIBRARY = "#!lua name=numbers\nredis.register_function('read', function(keys) return redis.call('GET', keys[1]) end)"

# With the option, the client sends READONLY to all nodes.
for options in ({}, {"read_from_replicas": True}):
    client = Cluster(host="127.0.0.1", port=int(os.environ["REDIS_PORT"]), **options)
    assert (len(client.get_primaries()), client.get_replicas()) == (3, [])
    client.flushall()
    pipeline = client.pipeline()
    for key in KEYS:
        pipeline.set(key, key)
    pipeline.execute()
    assert sorted(client.scan_iter()) == KEYS
    assert sorted(client.keys(target_nodes=client.PRIMARIES)) == KEYS
    assert client.dbsize(target_nodes=client.PRIMARIES) == len(KEYS)

    client.script_flush()
    digest = client.script_load("return redis.call('GET', KEYS[1])")
    client.function_load(LIBRARY)
    for key in KEYS[:20]:
        assert client.evalsha(digest, 1, key) == client.fcall("read", 1, key) == key
    client.function_delete("numbers")

    client.flushall()
    assert client.exists(*KEYS) == 0
