"""Costs that must not grow with the number of indexes or of documents."""

import binascii
import random

from ..clusters import Sharded
from ..connection import Connection, fail
from ..servers import Server
from ..table import Figure
from .cost import cpu_seconds

INDEXES, FEW_DOCUMENTS, SLOTS = 512, 1000, 16384


def many_indexes(workspace, plan, table):
    for order in workspace.turns(plan.setups):
        for count in (0, INDEXES):
            figure = Figure(f"indexes-{count}", f"CPU time: an unrelated `ZINCRBY` beside {count} indexes", "µs")
            for setup in order:
                with Server(workspace, setup) as server, server.turn(figure.label):
                    table.add(figure, setup, unrelated_write_seconds(server, count) * 1e6)


def unrelated_write_seconds(server, indexes):
    writes = [("ZINCRBY", f"scores:{n}", 1, "member") for n in range(32)]
    with server.connect() as client:
        for n in range(indexes):
            client.ask(*f"FT.CREATE index{n} PREFIX 1 kind{n}: SCHEMA name TAG".split())
        server.await_rest(60)
        return cpu_seconds([server.process], lambda: client.send_all(writes), server.workspace.seconds) / len(writes)


def one_id_in_a_cluster(workspace, plan, table, setup):
    def find_one():
        number = random.randrange(count)
        if (found := client.ask("FT.SEARCH", "items", f"@id:{{i{number}}}"))[:2] != [1, f"item:{number}"]:
            fail(f"the search for item:{number} gives {found}")

    with Sharded(workspace) as cluster, Connection(cluster.nodes[0].client) as client:
        client.ask(*"FT.CREATE items PREFIX 1 item: SCHEMA id TAG".split())
        processes, filled = [node.process for node in cluster.nodes], 0
        for count in sorted({FEW_DOCUMENTS, plan.documents}):
            fill(client, range(filled, count))
            filled = count
            # The background work of the fill ends meanwhile.
            cpu_seconds(processes, find_one, 5 * workspace.seconds)
            figure = Figure(f"cluster-{count}", f"CPU time of three sharded nodes: one id among {count:,} small hashes", "ms")
            for _ in range(workspace.runs):
                table.add(figure, setup, cpu_seconds(processes, find_one, workspace.seconds) * 1e3)


def fill(client, numbers):
    for first, last, (_, port, *_), *_ in client.ask("CLUSTER", "SLOTS"):
        own = (n for n in numbers if first <= binascii.crc_hqx(b"item:%d" % n, 0) % SLOTS <= last)
        with Connection(port) as leader:
            leader.send_all(("HSET", f"item:{n}", "id", f"i{n}") for n in own)
