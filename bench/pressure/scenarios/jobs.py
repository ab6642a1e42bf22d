"""BullMQ through Sentinel. Each job sets its bit in the key `done`, so at any moment an acknowledged job is done or queued."""

import subprocess
import threading
import time
from collections import Counter
from pathlib import Path

from container import Failed, wait_for
from processes import ServerProcess

QUEUE = "bull:jobs"
# Seconds. BullMQ takes up to 90 to repeat a job that has stalled.
TIMEOUT = 180


class Jobs:
    def __init__(self, run):
        arguments = ["node", Path(__file__).with_suffix(".js"), run.options.jobs, *(node.sentinel_port for node in run.nodes)]
        self.process = ServerProcess(arguments, run.scratch / "jobs.log", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.acknowledged, self.longest_gap = 0, 0
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.stop()
        errors = Counter(self.process.log.read_text().splitlines()).most_common(10)
        print(f"BullMQ: {self.acknowledged:,} jobs; longest gap {self.longest_gap:.2f} s; errors: {dict(errors) or 'none'}")

    def read(self):
        last = None
        for line in self.process.stdout:
            now = time.monotonic()
            self.acknowledged, self.longest_gap, last = int(line), max(self.longest_gap, now - (last or now)), now

    def await_progress(self, node):
        """Waits until a new job is done."""
        number = self.acknowledged + 1
        wait_for(f"job {number} is done", lambda: node.ask(f"GETBIT done {number}"), self.process, timeout=TIMEOUT)

    def drain(self):
        self.process.allow_exit()
        self.process.stdin.close()
        self.reader.join(TIMEOUT)
        if self.reader.is_alive() or self.process.wait():
            raise Failed(f"the queue does not become empty: {self.process.report()}")


def check_jobs(client, count):
    """On a server without workers. Returns how many of the first `count` jobs are still queued."""
    client.send(["GET", "done"])
    done = (client.read()[1] or b"").ljust(count // 8 + 1, b"\0")
    open_jobs = [f"job-{number}" for number in range(count) if not done[number // 8] & 0x80 >> number % 8]
    states = [("LRANGE", "wait"), ("LRANGE", "active"), ("ZRANGE", "delayed")]
    queued = {job for command, state in states for job in client.ask(command, f"{QUEUE}:{state}", 0, -1)}
    if lost := [job for job in open_jobs if job not in queued or not client.ask("HEXISTS", f"{QUEUE}:{job}", "data")]:
        raise Failed(f"{len(lost)} of {count} jobs are lost, such as {lost[:5]}")
    if failed := client.ask("ZRANGE", f"{QUEUE}:failed", 0, 4):
        raise Failed(f"jobs have failed, such as {failed}")
    return len(open_jobs)
