"""Samples the nodes and the clients during a run, and prints their extremes in the end."""

import contextlib

from generator import Report

from .background import repeating


class Monitor:
    def __init__(self, run, clients):
        self.run, self.clients = run, clients
        self.peaks = dict.fromkeys(run.nodes, 0)
        # The requests of each client and the errors of all, up to the last sample.
        self.requests, self.errors = dict.fromkeys(clients, 0), 0

    def watch_memory(self):
        for node, peak in self.peaks.items():
            self.peaks[node] = max(peak, node.heap_mb())

    def sample(self):
        waits = []
        for client in self.clients:
            new = client.waits[self.requests[client] :]
            self.requests[client] += len(new)
            waits += new
        errors = sum(sum(client.errors.values()) for client in self.clients) - self.errors
        self.errors += errors
        p99_ms = sorted(waits)[len(waits) * 99 // 100] * 1e3 if waits else 0
        self.run.sample("documents", Report(len(waits) / self.run.options.interval, round(p99_ms, 1), len(waits), errors, 0))


@contextlib.contextmanager
def monitored(run, documents):
    monitor = Monitor(run, [documents.loader, documents.writer, documents.searcher])
    try:
        with repeating(monitor.watch_memory, 10), repeating(monitor.sample, 1 / run.options.interval):
            yield
    finally:
        monitor.sample()
        for node, peak in monitor.peaks.items():
            print(f"{node.directory.name}: peak anonymous memory {peak} MB; {node.oom_kills()} OOM kills; {node.disk_mb()} MB of files")
        for client in monitor.clients:
            print(client.summary())
