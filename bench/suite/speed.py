"""Measures the throughput of standalone servers."""

from contextlib import ExitStack
from dataclasses import replace

from . import rows
from .servers import ALL_EVERYSEC, ALL_SYNCED, KVROCKS, OURS, REDIS, VALKEY, Server, new_table, with_log
from .table import Figure

SHOWN = {"p99": ("p99", "ms"), "cpu": ("server CPU time", "µs")}


def defaults(workspace):
    relaxed = replace(with_log(OURS, "everysec"), name="Aryavarth, everysec")
    return measure(workspace, [OURS, relaxed, REDIS, VALKEY, KVROCKS], rows.DEFAULTS)


def synced(workspace):
    return measure(workspace, ALL_SYNCED, rows.SYNCED)


def types(workspace):
    return measure(workspace, ALL_EVERYSEC, rows.TYPES)


def more_types(workspace):
    # Kvrocks reads a whole sorted set for each rank, which would take minutes.
    return measure(workspace, [it for it in ALL_EVERYSEC if it != KVROCKS], rows.MORE_TYPES)


def measure(workspace, setups, chosen):
    """Each run has new servers. They take turns in each row, so a change of the machine's speed affects all."""
    text = f"{workspace.scaled(rows.KEYS):,} keys or elements, values of {rows.VALUE_BYTES} B, about {workspace.seconds:g} s per run."
    table, rates = new_table(workspace, setups, text), {}
    for order in workspace.turns(setups):
        with ExitStack() as stack:
            servers, filled = [], set()
            for setup in order:
                servers.append(stack.enter_context(Server(workspace, setup)))
                servers[-1].pause()
            for row in chosen:
                for server in servers:
                    with server.turn(row.label):
                        if row.data and not row.pops and row.data not in filled:
                            server.fill(row.data, elements(workspace, row), rows.VALUE_BYTES)
                        result = timed(server, row, rates.get((row, server.setup)), workspace.seconds)
                    rates[row, server.setup] = result["rate"]
                    table.add(Figure(row.key, row.label), server.setup, result["rate"])
                    for name in row.also:
                        label, unit = SHOWN[name]
                        table.add(Figure(f"{row.key}-{name}", f"{row.label}: {label}", unit), server.setup, result[name])
                filled.add(row.data)
    return table


def elements(workspace, row):
    return min(row.elements, workspace.scaled(rows.KEYS)) if row.data else row.elements


def timed(server, row, rate, seconds):
    """Runs a row for about `seconds`. redis-benchmark needs a request count, which is estimated from the previous `rate` or from
    trial runs."""
    batch = row.clients * row.pipeline

    def send(requests):
        requests = max(round(requests / batch), 1) * batch
        if row.pops:
            # Each client may send one more pipeline than it counts.
            server.fill(row.data, requests + batch, rows.VALUE_BYTES)
        return server.benchmark(row.command, row.clients, row.pipeline, requests, elements(server.workspace, row))

    # The trial runs also warm up the server.
    requests = rate * seconds / 10 if rate else max(batch, 100)
    while requests / (trial := send(requests)["rate"]) < seconds / 20 and not rate:
        requests *= 4
    return send((rate or trial) * seconds)
