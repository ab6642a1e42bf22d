"""redlock-py: a lock with a time limit."""

import time

from app import HOST, PORT, same
from redlock import Redlock


def main():
    dlm = Redlock([{"host": HOST, "port": PORT, "db": 0}], retry_count=2)
    lock = dlm.lock("resource", 1000)
    assert lock and lock.validity > 0
    same(dlm.lock("resource", 1000), False, "held")
    dlm.unlock(lock)
    again = dlm.lock("resource", 300)
    assert again
    time.sleep(0.5)
    assert dlm.lock("resource", 300), "expired lock"
