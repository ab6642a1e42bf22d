"""redis-py with asyncio: transactions, messages, locks and commands that wait."""

import asyncio

import redis.asyncio as redis
from app import URL, same


async def main():
    r = redis.from_url(URL, decode_responses=True)
    async with r.pipeline(transaction=True) as pipe:
        same(await pipe.set("{user}name", "value1").set("{user}mail", "value2").execute(), [True, True])
    same(await asyncio.gather(*[r.incr("n") for _ in range(100)]) != [], True)
    same(await r.get("n"), "100")
    async with r.pubsub() as p:
        await p.subscribe("channel")

        async def reader():
            async for m in p.listen():
                if m["type"] == "message" and m["data"] == "STOP":
                    return True

        task = asyncio.create_task(reader())
        await asyncio.sleep(0.1)
        await r.publish("channel", "Hello")
        await r.publish("channel", "STOP")
        assert await asyncio.wait_for(task, 10)
    async with r.lock("lock", timeout=5):
        same(await r.exists("lock"), 1)
    popped = asyncio.create_task(r.blpop(["q"], timeout=10))
    await asyncio.sleep(0.1)
    await r.rpush("q", "item")
    same(list(await popped), ["q", "item"])
    await r.aclose()
