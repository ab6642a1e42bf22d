"""Celery's queued, scheduled and retrying jobs move to another server: see harness/move.py."""

import json
import os
import subprocess
import sys
import time

from celery import Celery

STAGE = int(os.environ["STAGE"])
app = Celery("celery_move", broker=os.environ["REDIS_URL"])
# A worker holds the jobs that are not due yet. Those that it fails to return when it stops run again after this time.
app.conf.broker_transport_options = {"visibility_timeout": 20}


@app.task(autoretry_for=(ValueError,), max_retries=None, default_retry_delay=5, ignore_result=True)
def job(name, stage, due):
    outcome = "early" if time.time() < due - 0.1 else "failed" if STAGE < stage else "done"
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{name} {outcome} {STAGE}\n")
    if outcome == "failed":
        raise ValueError("meant to fail")


def add():
    for name, stage, queue, delay in json.loads(os.environ["JOBS"]):
        job.apply_async((name, stage, time.time() + delay), queue=queue, countdown=delay or None)


def work():
    options = ["--concurrency", "2", "--queues", f"default,stage{STAGE}", "--without-mingle"]
    worker = subprocess.Popen([sys.executable, "-m", "celery", "-A", "celery_move", "worker", *options])
    sys.stdin.read()
    worker.terminate()
    assert worker.wait() == 0, "the worker failed"


def count():
    with app.connection() as connection:
        client = connection.default_channel.client
        messages = [json.loads(text) for queue in ("default", "stage1", "stage2") for text in client.lrange(queue, 0, -1)]
        messages += [json.loads(text)[0] for text in client.hvals("unacked")]
    headers = [message["headers"] for message in messages]
    kinds = ["retrying" if header["retries"] else "scheduled" if header["eta"] else "queued" for header in headers]
    print(json.dumps([kinds.count(kind) for kind in ("queued", "scheduled", "retrying")]))


def main():
    {"add": add, "work": work, "count": count}[os.environ["ACTION"]]()
