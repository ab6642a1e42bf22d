"""Pottery: Python's collections, locks and filters on the server."""

from app import URL, same
from pottery import (
    BloomFilter,
    HyperLogLog,
    NextID,
    RedisCounter,
    RedisDeque,
    RedisDict,
    RedisList,
    RedisSet,
    RedisSimpleQueue,
    Redlock,
    redis_cache,
)
from redis import Redis


def main():
    r = Redis.from_url(URL, socket_timeout=5)
    d = RedisDict({"name": "Kim"}, redis=r, key="dict")
    d["n"] = [1, 2]
    same(d.to_dict(), {"name": "Kim", "n": [1, 2]}, "dict")
    s = RedisSet(["a", "b"], redis=r, key="set")
    s.add("c")
    same(s.to_set(), {"a", "b", "c"}, "set")
    same("b" in s, True, "set has")
    squares = RedisList([1, 4, 9], redis=r, key="list")
    squares.append(16)
    squares[1] = 5
    del squares[0]
    squares.insert(1, 7)
    same(squares.to_list(), [5, 7, 9, 16], "list")
    c = RedisCounter("gallahad", redis=r, key="counter")
    c.update({"a": 2})
    same(c["a"], 5, "counter")
    q = RedisDeque("ghi", redis=r, key="deque", maxlen=4)
    q.appendleft("f")
    q.append("j")
    same(list(q), ["g", "h", "i", "j"], "deque")
    q.rotate(1)
    same(list(q), ["j", "g", "h", "i"], "rotate")
    sq = RedisSimpleQueue(redis=r, key="queue")
    sq.put("x")
    sq.put("y")
    same((sq.get(), sq.get(), sq.empty()), ("x", "y", True), "queue")
    ids = NextID(key="ids", masters={r})
    same([next(ids), next(ids)], [1, 2], "NextID")
    b = BloomFilter(num_elements=100, false_positives=0.01, redis=r, key="bloom")
    b.update({"rajiv", "sandhya"})
    same(("rajiv" in b, "nobody" in b), (True, False), "bloom filter")
    h = HyperLogLog(redis=r, key="hll")
    h.update(str(i) for i in range(100))
    assert 95 < len(h) < 105
    calls = []

    @redis_cache(redis=r, key="memo")
    def slow(x):
        calls.append(x)
        return x * 2

    same((slow(3), slow(3), calls), (6, 6, [3]), "cache")
    lock = Redlock(key="printer", masters={r}, auto_release_time=2)
    assert lock.acquire()
    assert not Redlock(key="printer", masters={r}).acquire(blocking=False)
    assert 0 < lock.locked() <= 2
    lock.extend()
    lock.release()
    same(lock.locked(), 0, "released")
