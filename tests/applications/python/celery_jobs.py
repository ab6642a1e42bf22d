"""Celery runs 1,000 jobs with retries and delays: see harness/jobs.py."""
# Jobs that a killed server may cost: 3, one removed from the queue without an answer, and two that the worker was running

import select
import sys
import time

from app import URL, delay_of, run_job, same, worker
from celery import Celery

app = Celery("celery_jobs", broker=URL)
app.conf.update(
    # All keys have the same hash tag, as Redis Cluster requires. Jobs of a worker that is gone run again after 20 s.
    broker_transport_options={"global_keyprefix": "{celery}", "visibility_timeout": 20},
    task_publish_retry_policy={"max_retries": 30, "interval_max": 1},
)


@app.task(bind=True, autoretry_for=(ValueError,), default_retry_delay=1, ignore_result=True)
def job(self, number, due):
    run_job(number, self.request.retries, due)


def main():
    for number in range(1, 1001):
        job.apply_async((number, time.time() + delay_of(number)), countdown=delay_of(number))
    is_over = False
    while not is_over:
        # Kombu 5.7 may end a worker that loses its connection. A service manager would restart it, too.
        with worker("celery", "-A", "celery_jobs", "worker", "--concurrency", "2") as process:
            while process.poll() is None and not is_over:
                is_over = bool(select.select([sys.stdin], [], [], 0.5)[0])
    with app.connection() as connection:
        same(connection.default_channel.client.llen("celery"), 0, "jobs left")
