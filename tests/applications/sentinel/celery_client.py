"""Celery sends tasks."""
# Repeats writes: if publishing fails

from app import KEY, SENTINELS, TIMEOUTS, keep_writing
from celery import Celery


def main():
    app = Celery(broker=";".join(f"sentinel://{host}:{port}" for host, port in SENTINELS))
    options = {"master_name": "mymaster", "sentinel_kwargs": TIMEOUTS | {"retry": None}}
    app.conf.broker_transport_options = options | TIMEOUTS
    keep_writing(lambda number: app.send_task("job", queue=KEY, task_id=f"number-{number}"))
