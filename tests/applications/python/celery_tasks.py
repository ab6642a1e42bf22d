"""Celery: groups, chords, chains, retries, priorities and remote control."""

from app import URL, same, worker
from celery import Celery, chain, chord, group

prefix = {"global_keyprefix": "{celery}"}
app = Celery("celery_tasks", broker=URL, backend=URL)
app.conf.update(broker_transport_options=prefix, result_backend_transport_options=prefix, result_extended=True)


@app.task
def add(x, y):
    return x + y


@app.task
def total(values):
    return sum(values)


@app.task(bind=True, max_retries=3)
def flaky(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.2)
    return self.request.retries


@app.task
def fail():
    raise ValueError("meant to fail")


def main():
    with worker("celery", "-A", "celery_tasks", "worker", "-c", "2", "-l", "info", "-E"):
        same(add.delay(2, 3).get(timeout=60), 5, "a task")
        doubles = [add.s(i, i) for i in range(10)]
        same(group(doubles).apply_async().get(timeout=30), [2 * i for i in range(10)], "group")
        same(chord(doubles, total.s())().get(timeout=30), 90, "chord")
        same(chain(add.s(1, 2), add.s(3), add.s(4))().get(timeout=30), 10, "chain")
        same(flaky.delay().get(timeout=30), 2, "retry")
        same(add.apply_async((1, 1), countdown=1).get(timeout=30), 2, "countdown")
        same(add.apply_async((4, 1), priority=6).get(timeout=30), 5, "priority")
        same(type(fail.delay().get(timeout=30, propagate=False)), ValueError, "a failing task")
        same(len(app.control.ping(timeout=5)), 1, "control by messages")
        assert app.control.inspect(timeout=5).registered()
        gone = add.apply_async((1, 1), countdown=60)
        gone.revoke()
        gone.forget()
