"""Dramatiq: results, groups, pipelines, retries, delays and rate limits."""
# Not in a cluster: it uses keys of several slots together

import dramatiq
import redis
from app import URL, same, wait_for, worker
from dramatiq.brokers.redis import RedisBroker
from dramatiq.rate_limits import ConcurrentRateLimiter, WindowRateLimiter
from dramatiq.rate_limits.backends import RedisBackend as LimitBackend
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

# By default, redis-py ends reads after 5 s, but some results take longer.
client = redis.Redis.from_url(URL, socket_timeout=None)
broker = RedisBroker(url=URL, namespace="{dramatiq}")
broker.add_middleware(Results(backend=RedisBackend(client=client)))
broker.add_middleware(dramatiq.middleware.GroupCallbacks(LimitBackend(url=URL)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def add(x, y):
    return x + y


@dramatiq.actor(store_results=True, max_retries=3, min_backoff=100, max_backoff=200)
def flaky(key):
    runs = client.incr(key)
    if runs < 3:
        raise ValueError("meant to fail")
    return runs


@dramatiq.actor
def finished(key):
    client.set(key, 1)


def result(message):
    return message.get_result(block=True, timeout=60000)


def main():
    with worker("dramatiq", "dramatiq_actors", "--processes", "1", "--threads", "4"):
        same(result(add.send(1, 2)), 3, "a message")
        doubles = dramatiq.group([add.message(i, i) for i in range(20)])
        doubles.add_completion_callback(finished.message("all"))
        same(list(doubles.run().get_results(block=True, timeout=30000)), [2 * i for i in range(20)], "group")
        wait_for("the group's callback", lambda: client.get("all"))
        same(result((add.message(1, 1) | add.message(3)).run()), 5, "pipeline")
        same(result(flaky.send("runs")), 3, "retries")
        same(result(add.send_with_options(args=(5, 5), delay=500)), 10, "delay")

        limits = LimitBackend(url=URL)
        mutex = ConcurrentRateLimiter(limits, "mutex", limit=1)
        with mutex.acquire(), mutex.acquire(raise_on_failure=False) as acquired:
            same(acquired, False, "concurrent limit")
        window = WindowRateLimiter(limits, "window", limit=2, window=60)
        allowed = []
        for _ in range(3):
            with window.acquire(raise_on_failure=False) as acquired:
                allowed.append(acquired)
        same(allowed, [True, True, False], "window limit")
        broker.join("default", timeout=10000)
