"""Requests that touch little of a large JSON document which has two short indexed fields."""

import itertools
import json

from ..connection import fail
from ..servers import Server
from ..table import Figure
from .cost import cpu_seconds

DOCUMENTS, KILOBYTES = 200, 200
CREATE = "FT.CREATE large ON JSON PREFIX 1 large: SCHEMA $.name AS name TAG $.rank AS rank NUMERIC".split()
SEARCH = ("FT.SEARCH", "large", "@rank:[0 9]", "RETURN", 1, "name")
ENTRY = {"at": 1700000000, "text": "x" * 22}


def measure(workspace, plan, table):
    for order in workspace.turns(plan.setups):
        for setup in order:
            with Server(workspace, setup) as server, server.turn("large JSON"), server.connect() as client:
                for name, label, seconds in costs(server, client, min(DOCUMENTS, plan.documents), plan.json_kilobytes):
                    figure = Figure(f"json-{name}", f"CPU time, indexed JSON of {plan.json_kilobytes:,} kB: {label}", "µs")
                    table.add(figure, setup, seconds * 1e6)


def compact(value):
    return json.dumps(value, separators=(",", ":"))


def costs(server, client, documents, kilobytes):
    def search():
        found = client.ask(*SEARCH)
        if sorted(found[2::2]) != [["name", f"n{n}"] for n in range(min(10, documents))]:
            fail(f"the search of large documents gives {found}")

    def write_cost(command):
        def write_all():
            for n in range(documents):
                client.ask(*command(f"large:{n}"))
            # The search makes the index catch up, so that no two writes of a key are indexed together.
            client.ask(*SEARCH, "LIMIT", 0, 0)

        return cpu_seconds([server.process], write_all, server.workspace.seconds) / documents

    entry = compact(ENTRY)
    log = [ENTRY] * (kilobytes * 1000 // (len(entry) + 1))
    client.ask(*CREATE)
    for n in range(documents):
        client.ask("JSON.SET", f"large:{n}", "$", compact({"name": f"n{n}", "log": log, "rank": n}))
    search()
    server.await_rest(10)
    lifetimes = itertools.count(3600)
    yield "append", "an append to an array that is not indexed", write_cost(lambda key: ("JSON.ARRAPPEND", key, "$.log", entry))
    yield "expire", "`EXPIRE`", write_cost(lambda key: ("EXPIRE", key, next(lifetimes)))
    yield "return", "one short field of ten documents", cpu_seconds([server.process], search, server.workspace.seconds)
