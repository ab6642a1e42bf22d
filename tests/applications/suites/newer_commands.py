"""A plugin of pytest: the server appears as Redis 8.8, so that the tests of newer commands do not skip themselves."""

import redis

real_info = redis.Redis.info


def info(client, *arguments, **options):
    fields = real_info(client, *arguments, **options)
    if isinstance(fields, dict) and "aryavarth_version" in fields:
        fields["redis_version"] = "8.8.0"
    return fields


redis.Redis.info = info
