"""redis-py with asyncio."""

import asyncio
import itertools

from app import KEY, PAUSE, SENTINELS, TIMEOUTS
from redis.asyncio.sentinel import Sentinel


async def main():
    sentinel = Sentinel(SENTINELS, sentinel_kwargs=TIMEOUTS | {"retry": None}, **TIMEOUTS)
    master = sentinel.master_for("mymaster")
    for number in itertools.count(1):
        try:
            await master.rpush(KEY, number)
            print("ok", number)
        except Exception as error:
            print("error", number, repr(error))
        await asyncio.sleep(PAUSE)
