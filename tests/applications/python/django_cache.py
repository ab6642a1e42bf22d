"""Django: django-redis and Django's own backend as caches."""
# Not in a cluster: it uses keys of several slots together

import django
from app import URL, same, wait_for
from django.conf import settings


def main():
    settings.configure(
        CACHES={
            "default": {
                "BACKEND": "django_redis.cache.RedisCache",
                "LOCATION": URL + "/1",
                "OPTIONS": {"CLIENT_CLASS": "django_redis.client.DefaultClient"},
                "KEY_PREFIX": "site",
            },
            "zipped": {
                "BACKEND": "django_redis.cache.RedisCache",
                "LOCATION": URL + "/2",
                "OPTIONS": {
                    "COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor",
                    "SERIALIZER": "django_redis.serializers.json.JSONSerializer",
                },
            },
            "builtin": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL},
        },
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        INSTALLED_APPS=["django.contrib.sessions"],
    )
    django.setup()
    from django.core.cache import cache, caches

    cache.set("object", {"a": [1, 2]}, timeout=30)
    same(cache.get("object"), {"a": [1, 2]}, "get")
    same(25 < cache.ttl("object") <= 30, True, "ttl")
    same((cache.add("object", 1), cache.add("new", 1)), (False, True), "add")
    same((cache.incr("new"), cache.decr("new", 5)), (2, -3), "incr")
    cache.set_many({f"user:{i}": i for i in range(1500)})
    same(cache.get_many(["user:1", "user:2", "none"]), {"user:1": 1, "user:2": 2}, "get_many")
    same(len(list(cache.iter_keys("user:*"))), 1500, "iter_keys")
    same(len(cache.keys("user:149*")), 11, "keys")
    same(cache.delete_pattern("user:*", itersize=100), 1500, "delete_pattern")
    same(cache.get("object") is not None, True, "the rest stays")
    with cache.lock("job", timeout=5):
        same(cache.lock("job", timeout=5).acquire(blocking=False), False, "lock")
    same((cache.persist("object"), cache.ttl("object")), (True, None), "persist")
    same((cache.expire("object", timeout=100), cache.touch("object", 5)), (True, True), "expire")
    cache.set("gone", 1, timeout=1)
    wait_for("expiry", lambda: cache.get("gone") is None, 5)
    same(cache.set("nx", 1, nx=True) and not cache.set("nx", 2, nx=True), True, "nx")
    cache.sadd("set", "a", "b")
    same(cache.smembers("set"), {"a", "b"}, "sets")
    cache.hset("hash", "f", 1)
    same(cache.hkeys("hash"), ["f"], "hashes")
    caches["zipped"].set("long", "x" * 5000)
    same(caches["zipped"].get("long"), "x" * 5000, "compressor")
    b = caches["builtin"]
    b.set_many({"a": 1, "b": 2}, timeout=10)
    same(
        (b.get_many(["a", "b"]), b.incr("a"), b.has_key("a"), b.touch("a")),
        ({"a": 1, "b": 2}, 2, True, True),
        "Django's own backend",
    )
    b.clear()
    same(b.get("a"), None, "clear")
    from django.contrib.sessions.backends.cache import SessionStore

    s = SessionStore()
    s["user"] = "ann"
    s.save()
    same(SessionStore(s.session_key)["user"], "ann", "session")
    cache.clear()
    same(cache.get("object"), None, "clear")
