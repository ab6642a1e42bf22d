"""redis-py: channels, patterns, keyspace events and shard channels."""
# Not in a cluster: shard channels need a client for Redis Cluster

import redis
from app import URL, same, wait_for


def main():
    r = redis.Redis.from_url(URL, decode_responses=True)
    p = r.pubsub()
    p.subscribe("my-first-channel", "my-second-channel")
    p.psubscribe("my-*")
    kinds = [wait_for("confirmations", p.get_message) for _ in range(3)]
    same(
        [(m["type"], m["data"]) for m in kinds],
        [("subscribe", 1), ("subscribe", 2), ("psubscribe", 3)],
        "confirmations",
    )
    same(r.publish("my-first-channel", "some data"), 2, "receivers")
    got = sorted(wait_for("messages", p.get_message)["type"] for _ in range(2))
    same(got, ["message", "pmessage"], "both subscriptions")
    same(r.pubsub_numsub("my-first-channel"), [("my-first-channel", 1)], "NUMSUB")
    same(sorted(r.pubsub_channels("my-*")), ["my-first-channel", "my-second-channel"], "CHANNELS")
    same(r.pubsub_numpat(), 1, "NUMPAT")
    p.ping("hello")
    same(wait_for("pong", p.get_message)["type"], "pong", "PING while subscribed")
    p.unsubscribe()
    p.punsubscribe()
    same(
        [wait_for("ends", p.get_message)["type"] for _ in range(3)],
        ["unsubscribe", "unsubscribe", "punsubscribe"],
        "ends",
    )
    p.close()

    seen = []
    p = r.pubsub(ignore_subscribe_messages=True)
    p.subscribe(**{"handled": lambda m: seen.append(m["data"])})
    thread = p.run_in_thread(sleep_time=0.01)
    wait_for("subscriber", lambda: r.pubsub_numsub("handled")[0][1] == 1)
    for i in range(200):
        r.publish("handled", i)
    wait_for("200 messages", lambda: len(seen) == 200)
    same(seen, [str(i) for i in range(200)], "order")
    thread.stop()
    thread.join()

    r.config_set("notify-keyspace-events", "KEA")
    p = r.pubsub(ignore_subscribe_messages=True)
    p.psubscribe("__keyevent@0__:*")
    p.get_message(timeout=1)
    r.set("watched", 1, px=50)
    events = []

    def expired():
        m = p.get_message(timeout=0.1)
        if m:
            events.append((m["channel"].split(":")[1], m["data"]))
        return ("expired", "watched") in events

    wait_for("keyspace event of expiry", expired, 10)
    assert ("set", "watched") in events, events
    r.config_set("notify-keyspace-events", "")

    s = r.pubsub(ignore_subscribe_messages=True)
    s.ssubscribe("shard")
    s.get_message(timeout=1)
    same(r.spublish("shard", "x"), 1, "SPUBLISH")
    same(wait_for("sharded message", s.get_message)["type"], "smessage", "smessage")
