"""Django Channels: both channel layers, with groups and capacity."""
# Not in a cluster: its scripts use keys that they do not declare

import asyncio

from app import URL, same
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer


async def check(kind):
    a = kind(hosts=[URL])
    b = kind(hosts=[URL])
    one, two = await a.new_channel(), await b.new_channel()
    await b.send(one, {"type": "direct", "n": 1})
    same((await asyncio.wait_for(a.receive(one), 10))["n"], 1, "send")
    await a.group_add("chat", one)
    await b.group_add("chat", two)
    for i in range(20):
        await a.group_send("chat", {"type": "message", "n": i})
    for layer, channel in ((a, one), (b, two)):
        same([(await asyncio.wait_for(layer.receive(channel), 10))["n"] for _ in range(20)], list(range(20)), "group")
    await a.group_discard("chat", one)
    await b.group_send("chat", {"type": "message", "n": 99})
    same((await asyncio.wait_for(b.receive(two), 10))["n"], 99, "who stays")
    try:
        await asyncio.wait_for(a.receive(one), 0.5)
        raise SystemExit("a discarded channel got a message")
    except asyncio.TimeoutError:
        pass


async def main():
    await check(RedisChannelLayer)
    await check(RedisPubSubChannelLayer)
    layer = RedisChannelLayer(hosts=[URL], capacity=3)
    from channels.exceptions import ChannelFull

    try:
        for _ in range(5):
            await layer.send("worker", {"type": "t"})
        raise SystemExit("capacity was ignored")
    except ChannelFull:
        pass
