"""What the Python writers share. harness/failover.py describes a writer."""

import asyncio
import importlib
import itertools
import os
import time

SENTINELS = [("127.0.0.1", int(port)) for port in os.environ["SENTINEL_PORTS"].split()]
KEY = os.environ["KEY"]
TIMEOUT = float(os.environ["TIMEOUT"])
PAUSE = float(os.environ["PAUSE"])
TIMEOUTS = {"socket_timeout": TIMEOUT, "socket_connect_timeout": TIMEOUT}


def run(name):
    result = importlib.import_module(name).main()
    if asyncio.iscoroutine(result):
        asyncio.run(result)


def keep_writing(write):
    for number in itertools.count(1):
        try:
            write(number)
            print("ok", number)
        except Exception as error:
            print("error", number, repr(error))
        time.sleep(PAUSE)
