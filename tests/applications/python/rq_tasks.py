"""RQ: dependencies, retries, schedules, several queues and registries."""
# Not in a cluster: it uses keys of several slots together

from datetime import timedelta

import redis
from app import URL, same, wait_for, worker
from rq import Queue, Retry, get_current_job


def add(a, b):
    return a + b


def fail():
    raise ValueError("meant to fail")


def total():
    return sum(job.return_value() for job in get_current_job().fetch_dependencies())


def status(job):
    return job.get_status(refresh=True).value


def main():
    client = redis.Redis.from_url(URL)
    queue, low = Queue("default", connection=client), Queue("low", connection=client)
    jobs = [queue.enqueue(add, i, i) for i in range(5)]
    low_job = low.enqueue(add, 1, 2, meta={"who": "low"})
    bad = queue.enqueue(fail, retry=Retry(max=2))
    joined = queue.enqueue(total, depends_on=jobs)
    soon = queue.enqueue_in(timedelta(seconds=1), add, 20, 1)
    many = queue.enqueue_many([Queue.prepare_data(add, (i, 1)) for i in range(3)])
    same(len(queue), 9, "queue length")
    with worker("rq.cli", "worker", "--with-scheduler", "-u", URL, "default", "low") as process:
        wait_for("the scheduled job", lambda: status(soon) == "finished")
        wait_for("the failing job", lambda: status(bad) == "failed")
        wait_for("the other jobs", lambda: status(low_job) == status(joined) == "finished")
        late = low.enqueue(add, 40, 2)
        wait_for("a job for a waiting worker", lambda: status(late) == "finished")
        process.kill()  # It may take a minute to end, on any server.
    same([job.latest_result().return_value for job in jobs], [0, 2, 4, 6, 8], "results")
    same(joined.latest_result().return_value, 20, "a job that depends on others")
    same([job.latest_result().return_value for job in many], [1, 2, 3], "enqueue_many")
    same(queue.failed_job_registry.get_job_ids(), [bad.id], "failed registry")
    same(queue.finished_job_registry.count, 10, "finished registry")
    same(queue.failed_job_registry.requeue(bad.id).get_status().value, "queued", "requeue")
    queue.empty()
    same(len(queue), 0, "empty")
