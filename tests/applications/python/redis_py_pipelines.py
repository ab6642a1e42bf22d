"""redis-py: pipelines, transactions and WATCH."""

import threading

import redis
from app import URL, same


def main():
    r = redis.Redis.from_url(URL, decode_responses=True)
    same(
        r.pipeline().set("a", 1).incr("a").lpush("l", "x", "y").lrange("l", 0, -1).execute(),
        [True, 2, 2, ["y", "x"]],
        "transaction",
    )
    same(len(r.pipeline(transaction=False).execute_command("PING").get("a").execute()), 2, "plain pipeline")
    got = r.pipeline().set("t", "text").incr("t").get("t").execute(raise_on_error=False)
    same((got[0], type(got[1]).__name__, got[2]), (True, "ResponseError", "text"), "an error inside EXEC")

    with r.pipeline() as p:
        p.watch("a")
        r.set("a", 100)
        p.multi()
        p.set("a", 5)
        try:
            p.execute()
            raise SystemExit("WATCH did not abort")
        except redis.WatchError:
            pass

    r.set("seq", 0)

    def client_side_incr(pipe):
        value = int(pipe.get("seq"))
        pipe.multi()
        pipe.set("seq", value + 1)

    def worker():
        c = redis.Redis.from_url(URL)
        for _ in range(25):
            c.transaction(client_side_incr, "seq")

    threads = [threading.Thread(target=worker) for _ in range(4)]
    [t.start() for t in threads]
    [t.join() for t in threads]
    same(r.get("seq"), "100", "concurrent optimistic increments")

    p = r.pipeline(transaction=False)
    for i in range(5000):
        p.set(f"k{i}", i)
    assert all(p.execute())
    same(len(list(r.scan_iter("k*", count=500))), 5000, "SCAN")
    same(r.mget("k1", "none", "k4999"), ["1", None, "4999"], "MGET")
    r.mset({"x": 1, "y": 2})
    same(r.delete("x", "y", "none"), 2, "DEL")
