"""Huey: retries, schedules, pipelines, locks and priorities."""

from app import URL, same, worker
from huey import PriorityRedisHuey, RedisHuey

# By default, a failure is a result until the retry has replaced it, and a client that reads in between gets the failure.
huey = RedisHuey("app", url=URL, store_intermediate_errors=False)
urgent = PriorityRedisHuey("urgent", url=URL)


@huey.task()
def add(a, b):
    return a + b


@huey.task(retries=2)
def flaky():
    if huey.storage.conn.incr("runs") < 3:
        raise ValueError("meant to fail")
    return "fine"


@huey.task()
@huey.lock_task("one")
def locked():
    return 1


@urgent.task()
def note(text):
    return text


def result(task):
    return task.get(blocking=True, timeout=60)


def main():
    with worker("huey.bin.huey_consumer", "huey_tasks.huey", "-w", "2"):
        same(result(add(1, 2)), 3, "a task")
        same(result(add.map([(i, i) for i in range(10)])), [2 * i for i in range(10)], "map")
        same(result(flaky()), "fine", "retries")
        same(result(add.schedule((3, 4), delay=1)), 7, "schedule")
        same(list(result(huey.enqueue(add.s(1, 1).then(add, 5)))), [2, 7], "pipeline")
        same(result(locked()), 1, "lock")
        later = add.schedule((1, 1), delay=60)
        later.revoke()
        same(later.is_revoked(), True, "revoke")
        huey.put("key", "value")
        same((huey.get("key"), huey.get("key")), ("value", None), "key and value store")
    note("low", priority=1)
    note("high", priority=9)
    same([urgent.dequeue().args[0] for _ in range(2)], ["high", "low"], "priority")
