"""LangGraph: checkpoints with interrupts and history, and the store with its semantic search."""
# Packages: agents.txt
# Not in a cluster: it deletes a thread in one transaction, with keys of several slots

import operator
from typing import Annotated, TypedDict

from app import DIMENSIONS, URL, embed, same
from langgraph.checkpoint.redis import AsyncRedisSaver, RedisSaver, ShallowRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt


class State(TypedDict):
    steps: Annotated[list, operator.add]


def graph(saver):
    builder = StateGraph(State)
    builder.add_node("plan", lambda _: {"steps": ["plan"]})
    builder.add_node("ask", lambda _: {"steps": [interrupt("proceed?")]})
    builder.add_edge(START, "plan").add_edge("plan", "ask")
    return builder.compile(checkpointer=saver)


def thread(name):
    return {"configurable": {"thread_id": name}}


async def main():
    for kind in (RedisSaver, ShallowRedisSaver):
        resume(kind)
    history()
    await asynchronous()
    store()


def resume(kind):
    """A second connection continues where the first was interrupted."""
    config = thread(f"{kind.__name__}-1")
    with kind.from_conn_string(URL) as saver:
        saver.setup()
        same(graph(saver).invoke({"steps": ["start"]}, config)["__interrupt__"][0].value, "proceed?", "interrupt")
    with kind.from_conn_string(URL) as saver:
        saver.setup()
        same(graph(saver).get_state(config).next, ("ask",), "next node")
        same(graph(saver).invoke(Command(resume="yes"), config), {"steps": ["start", "plan", "yes"]}, "resumed")


def history():
    config = thread("RedisSaver-1")
    with RedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        states = list(graph(saver).get_state_history(config))
        same([len(state.values["steps"]) for state in states], [3, 2, 1, 0], "history, newest first")
        same([it.metadata["step"] for it in saver.list(config, filter={"source": "input"})], [-1], "filter")
        fork = graph(saver).update_state(states[1].config, {"steps": ["no"]}, as_node="ask")
        same(graph(saver).get_state(fork).values, {"steps": ["start", "plan", "no"]}, "fork of an earlier state")
        saver.delete_thread("RedisSaver-1")
        same(list(saver.list(config)), [], "deleted thread")


async def asynchronous():
    async with AsyncRedisSaver.from_conn_string(URL, ttl={"default_ttl": 5}) as saver:
        await graph(saver).ainvoke({"steps": []}, thread("async"))
        same(await graph(saver).ainvoke(Command(resume="ok"), thread("async")), {"steps": ["plan", "ok"]}, "asyncio")


def store():
    index = {"dims": DIMENSIONS, "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}
    kim, lee = ("users", "kim"), ("users", "lee")
    with RedisStore.from_conn_string(URL, index=index) as store:
        store.setup()
        # Both `put` and `get` are searches: an index that lags would lose or double the entry.
        for count in range(50):
            store.put(("counters",), "visits", {"count": count})
            same(store.get(("counters",), "visits").value, {"count": count}, "read after write")
        same(len(store.search(("counters",))), 1, "entries after 50 writes of one")
        store.put(kim, "food", {"text": "likes spicy noodles", "kind": "taste"})
        store.put(kim, "home", {"text": "lives near the sea", "kind": "fact"})
        store.put(lee, "food", {"text": "hates spicy noodles and soup", "kind": "taste"})
        same([it.key for it in store.search(kim, query="near the sea")], ["home", "food"], "semantic search")
        same([it.namespace for it in store.search(("users",), query="spicy noodles", limit=2)], [kim, lee], "prefix")
        same([it.key for it in store.search(kim, filter={"kind": "fact"})], ["home"], "filter")
        same(sorted(store.list_namespaces(prefix=("users",))), [kim, lee], "namespaces")
        store.delete(kim, "food")
        same((store.get(kim, "food"), store.get(lee, "food").value["kind"]), (None, "taste"), "after a deletion")
