"""The servers of a long run, and its samples."""

import csv
import shutil
import signal
import time
from functools import cached_property

import plot
from container import Container, Failed
from generator import Generator
from processes import Process  # `container` adds its folder to the path

CHARTS = [["requests_per_second"], ["p99_ms"], ["memory_mb", "heap_mb"], ["disk_mb"]]
COLUMNS = ["seconds", "work", *(column for chart in CHARTS for column in chart), "errors", "missing", "oom_kills"]
# For one step: a fill, a start, a backup, or catching up.
TIMEOUT = 4 * 3600


class Run:
    """The servers of a run, and its samples. A sample has the highest memory and disk size of all servers."""

    def __init__(self, options, scratch, nodes, output):
        self.options, self.scratch, self.nodes, self.output = options, scratch, nodes, output
        self.start, self.samples, self.events = time.monotonic(), [], []
        self.table = csv.DictWriter(output, COLUMNS)
        self.table.writeheader()
        # The arguments of each node that must be alive.
        self.running = {}

    @cached_property
    def generator(self):
        return Generator(self.scratch, self.options.value_bytes)

    def seconds(self):
        return round(time.monotonic() - self.start, 1)

    def note(self, event, detail=""):
        # Only the first start of the mixed load is an event.
        if event != "soak" or all(name != event for _, name in self.events):
            self.events.append((self.seconds(), event))
        print(f"{self.seconds():8.1f} s  {event}{detail and ': '}{detail}", flush=True)

    def spawn(self, node, arguments=()):
        place = ["--dir", node.directory, "--addr", f"127.0.0.1:{node.port}", "--admin-address", f"127.0.0.1:{node.admin_port}"]
        node.spawn([self.options.programs / "aryavarth-server", *place, *arguments, *self.options.server_options])
        self.running[node] = arguments

    def stop(self, node, how):
        """Returns the arguments for the next start."""
        self.check_memory()
        arguments = self.running.pop(node)
        node.process.stop(how, TIMEOUT)
        if how == signal.SIGTERM and node.process.returncode:
            raise Failed(f"the graceful shutdown failed: {node.process.report()}")
        return arguments

    def command_line(self, node, *arguments):
        log = self.scratch / "command.log"
        log.write_text("")
        return Process([self.options.programs / "aryavarth", "--addr", f"127.0.0.1:{node.port}", *arguments], log)

    def check_memory(self):
        for node in self.nodes:
            if node.oom_kills():
                raise Failed(f"{node.directory.name} was killed for memory: {node.process.report()}")

    def sample(self, work, report=None):
        """Without a report, no requests were sent."""
        sample = dict.fromkeys(COLUMNS, 0) | {"seconds": self.seconds(), "work": work}
        for figure in (Container.memory_mb, Container.heap_mb, Container.disk_mb, Container.oom_kills):
            sample[figure.__name__] = max(map(figure, self.nodes))
        if report:
            sample |= {"requests_per_second": report.rate, "p99_ms": report.p99_ms}
            sample |= {"errors": report.errors, "missing": report.missing}
        self.samples.append(sample)
        self.table.writerow(sample)
        self.output.flush()

    def load(self, node, work, seconds=None, extra=()):
        """Without `seconds`, the work is one request for each key, in pipelines. Returns the requests a second."""
        shape = (50, 1, seconds) if seconds else (8, 32, TIMEOUT)
        options = ["-i", self.options.interval, "-r", self.options.rate if seconds else 0, *extra]
        start, requests = time.monotonic(), 0
        self.note(work)
        for report in self.generator.reports(node.port, work, self.options.keys, *shape, options):
            self.sample(work, report)
            self.check_memory()
            requests += report.requests
            if report.missing or (report.errors and work != "soak"):
                raise Failed(f"{work}: {report.missing:.0f} keys are missing, {report.errors:.0f} requests failed")
        rate = requests / (time.monotonic() - start)
        print(f"{'':12}{work}: {rate:,.0f} requests/s", flush=True)
        return rate

    def finish(self):
        for log in self.scratch.glob("*.log"):
            shutil.copy(log, f"{self.options.out}.{log.name}")
        if not self.samples:
            return
        self.options.out.with_suffix(".svg").write_text(plot.draw(self.samples, CHARTS, self.events))
        for column in ("p99_ms", "memory_mb", "heap_mb", "disk_mb", "oom_kills"):
            print(f"highest {column}: {max(sample[column] for sample in self.samples):,}")
        print(f"error replies: {sum(sample['errors'] for sample in self.samples):,.0f}")
