"""redis-py: streams and consumer groups."""

import threading
import time

import redis
from app import URL, same


def main():
    r = redis.Redis.from_url(URL, decode_responses=True)
    key, group = "skey", "grp"
    ids = [r.xadd(key, {"ts": i, "v": f"v{i}"}) for i in range(10)]
    same(r.xlen(key), 10, "XLEN")
    same(
        [v["v"] for _, v in r.xread(count=2, streams={key: 0})[0][1]]
        if isinstance(r.xread(streams={key: 0}), list)
        else [v["v"] for _, v in r.xread(count=2, streams={key: 0})[key][0]],
        ["v0", "v1"],
        "XREAD",
    )
    same([i for i, _ in r.xrevrange(key, count=3)], ids[:-4:-1], "XREVRANGE")

    def entries(reply):
        """The entries of the first stream, in the form of either protocol."""
        if not reply:
            return []
        if isinstance(reply, dict):
            return next(iter(reply.values()))[0]
        return reply[0][1]

    later = threading.Timer(0.3, lambda: redis.Redis.from_url(URL).xadd(key, {"v": "late"}))
    later.start()
    start = time.time()
    same(entries(r.xread(block=10000, streams={key: "$"}))[0][1], {"v": "late"}, "blocking XREAD")
    assert time.time() - start > 0.1
    same(r.xgroup_create(key, group, id=0), True, "XGROUP CREATE")
    try:
        r.xgroup_create(key, group, id=0)
        raise SystemExit("a second XGROUP CREATE did not fail")
    except redis.ResponseError as e:
        assert "BUSYGROUP" in str(e) or "already exists" in str(e), e
    one = entries(r.xreadgroup(group, "c1", {key: ">"}, count=6))
    two = entries(r.xreadgroup(group, "c2", {key: ">"}, count=100))
    same((len(one), len(two)), (6, 5), "XREADGROUP")
    same(r.xreadgroup(group, "c1", {key: ">"}, block=50) or None, None, "blocking with nothing new")
    same(r.xack(key, group, *[i for i, _ in one[:4]]), 4, "XACK")
    p = r.xpending(key, group)
    same(
        (p["pending"], sorted((c["name"], int(c["pending"])) for c in p["consumers"])),
        (7, [("c1", 2), ("c2", 5)]),
        "XPENDING",
    )
    same(len(r.xpending_range(key, group, "-", "+", 10, consumername="c2")), 5, "XPENDING range")
    same(len(r.xclaim(key, group, "c2", 0, [one[4][0]])), 1, "XCLAIM")
    same(len(r.xautoclaim(key, group, "c3", 0)[1]), 7, "XAUTOCLAIM")
    info = r.xinfo_groups(key)[0]
    same((info["name"], info["pending"], info["consumers"], info["lag"]), (group, 7, 3, 0), "XINFO GROUPS")
    same(r.xinfo_stream(key)["length"], 11, "XINFO STREAM")
    same(r.xdel(key, ids[0]), 1, "XDEL")
    r.xtrim(key, maxlen=5, approximate=False)
    same(r.xlen(key), 5, "XTRIM")
    r.xadd(key, {"v": "capped"}, maxlen=3, approximate=False)
    same(r.xlen(key), 3, "XADD MAXLEN")
    same(r.xgroup_delconsumer(key, group, "c3"), 7, "XGROUP DELCONSUMER")
    same(r.xgroup_destroy(key, group), True, "XGROUP DESTROY")
