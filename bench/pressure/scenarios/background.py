"""Repeats work in a thread. A failure ends the whole run at once."""

import contextlib
import threading
import time
import traceback

from container import Failed
from processes import fail_run


@contextlib.contextmanager
def repeating(work, rate):
    """At most `rate` times a second."""

    def repeat():
        due = time.monotonic()
        try:
            while not stop.wait(max(due - time.monotonic(), 0)):
                due = time.monotonic() + 1 / rate
                work()
        except Exception as error:
            fail_run(error if isinstance(error, Failed) else traceback.format_exc())

    stop, thread = threading.Event(), threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
    # Not after a failure, when the work may wait for a server that is gone.
    thread.join()
