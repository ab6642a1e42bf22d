"""redis-py: locks that expire, and mutual exclusion of threads."""

import threading
import time

import redis
from app import URL, same
from redis.exceptions import LockError, LockNotOwnedError
from redis.lock import Lock


def main():
    r = redis.Redis.from_url(URL)
    lock = Lock(r, "lock", timeout=10)
    assert lock.acquire(blocking=False)
    assert lock.locked() and lock.owned()
    assert not Lock(r, "lock", timeout=10).acquire(blocking=False)
    assert not Lock(r, "lock", timeout=10).acquire(blocking_timeout=0.2)
    assert 8000 < r.pttl("lock") <= 10000
    lock.extend(10)
    assert 18000 < r.pttl("lock") <= 20000
    lock.extend(5, replace_ttl=True)
    assert r.pttl("lock") <= 5000
    lock.reacquire()
    assert 8000 < r.pttl("lock") <= 10000
    lock.release()
    assert r.get("lock") is None
    lost = r.lock("short", timeout=0.1)
    lost.acquire()
    time.sleep(0.3)
    try:
        lost.release()
        raise SystemExit("released an expired lock")
    except (LockNotOwnedError, LockError):
        pass
    total = [0]

    def worker():
        c = redis.Redis.from_url(URL)
        for _ in range(10):
            with c.lock("mutex", timeout=30, sleep=0.002):
                value = total[0]
                time.sleep(0.001)
                total[0] = value + 1

    threads = [threading.Thread(target=worker) for _ in range(4)]
    [t.start() for t in threads]
    [t.join() for t in threads]
    same(total[0], 40, "mutual exclusion")
