"""A job queue moves from the AOF volume of a real Redis to Aryavarth, and back to Redis.

    stage 0: Redis ──▶ stage 1: Aryavarth ──▶ stage 2: Redis       one directory, the same options

In each stage, a worker finishes the jobs that earlier stages left for it. The stage then leaves jobs for later ones:

    queued       waits in the queue `stageN`, which only the worker of stage N reads
    scheduled    the same, but is due only after some seconds
    retrying     has failed, and fails again until stage N

Each job must succeed in its stage and in no other, and each server must start with the data that the last one had.

A script in move/ gets STAGE, RUNS and ACTION. `add` queues the jobs in JOBS, a JSON list of [name, stage, queue, delay].
`work` runs a worker until the standard input is closed. `count` prints the numbers of queued, scheduled and retrying jobs
as a JSON list. Each run of a job appends `NAME OUTCOME STAGE` to the file RUNS; the outcome is done, failed or early.
"""

import json
import os
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from processes import Failed, ServerProcess, free_port, wait_for

from . import applications
from .protocol import ask

LAST_STAGE = 2
# These counts exceed the limits of the compact list and sorted set encodings.
JOBS = {"queued": 300, "scheduled": 150, "retrying": 50}
# All times are seconds.
DELAY = 5
STOP_TIMEOUT = 60
# Keys with a shorter TTL, such as worker heartbeats, may expire during a migration.
LONG_LIFE = 3600
READS = {
    "string": ["GET"],
    "list": ["LRANGE", "0", "-1"],
    "set": ["SMEMBERS"],
    "hash": ["HGETALL"],
    "zset": ["ZRANGE", "0", "-1", "WITHSCORES"],
}


class Failure(Exception):
    """What went wrong in the move."""


def run(application, command, options, target):
    log = target / "logs" / f"{application.name}.log"
    start = time.monotonic()
    with (
        tempfile.TemporaryDirectory(prefix="aryavarth-applications-") as directory,
        log.open("wb") as output,
    ):
        volume = Volume(Path(directory) / "volume", log.with_suffix(".server.log"))
        variables = applications.variables(application, volume.url, target)
        queue = Queue(command, variables, Path(directory) / "runs", output, options.timeout)
        # By this name, as in the image and the package, the server accepts the options of Redis.
        ours = Path(directory) / "redis-server"
        ours.symlink_to(options.program)
        try:
            outcome, detail = "passed", move(queue, volume, [options.move, ours, options.move])
        except (Failure, Failed, OSError, subprocess.SubprocessError) as error:
            outcome, detail = "failed", f"stage {queue.stage}: {error}; see {os.path.relpath(log)}"
    return applications.Result(outcome, f"{time.monotonic() - start:6.1f} s  {detail}")


def move(queue, volume, programs):
    """Returns a summary."""
    data, moved = {}, []
    for queue.stage, program in enumerate(programs):
        with volume.served_by(program):
            compare(data, volume.data(LONG_LIFE / 2))
            if queue.stage == LAST_STAGE:
                queue.work()
                break
            queue.add("retrying", queue.stage + 1)
            queue.work()
            if queue.stage == 0:
                volume.rewrite_aof()
            queue.add("scheduled", queue.stage + 1)
            for later in range(queue.stage + 1, LAST_STAGE + 1):
                queue.add("queued", later)
            moved.append(queue.count())
            data = volume.data(LONG_LIFE)
    return f"{len(queue.jobs)} jobs, 0 lost; moved here: {moved[0]}; moved back: {moved[1]}"


def compare(before, after):
    changed = sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key))
    if changed:
        raise Failure(f"{len(changed)} keys differ after the move, such as {changed[:3]}")


class Volume:
    """A directory and a port that successive servers take over from each other."""

    def __init__(self, directory, log):
        directory.mkdir()
        log.write_text("")
        port = str(free_port())
        self.url = f"redis://127.0.0.1:{port}"
        self.options = ["--dir", directory, "--port", port, "--bind", "127.0.0.1", "--appendonly", "yes"]
        self.log = log
        self.process = None

    @contextmanager
    def served_by(self, program):
        """Starts a server, and stops it as a service manager does."""
        environment = os.environ | {"ARYAVARTH_ADMIN_ADDRESS": ""}
        self.process = ServerProcess([program, *self.options], self.log, env=environment)
        try:
            wait_for("the server to load its data", lambda: ask(self.url, "DBSIZE") >= 0, self.process)
            yield
            self.process.terminate()
            if code := self.process.wait(STOP_TIMEOUT):
                raise Failure(f"the server ended with code {code}")
        finally:
            self.process.stop()

    def rewrite_aof(self):
        """Rewrites the AOF, so that existing jobs are in its base file and later ones in its command log."""
        ask(self.url, "BGREWRITEAOF")
        is_done = lambda: "aof_rewrite_in_progress:0" in ask(self.url, "INFO", "persistence")
        wait_for("the rewrite of the AOF", is_done, self.process)

    def data(self, shortest_life):
        """Returns the value and expiry time of every key that lives for at least `shortest_life`."""
        data = {}
        for key in ask(self.url, "KEYS", "*"):
            kind, deadline = ask(self.url, "TYPE", key), ask(self.url, "PEXPIRETIME", key)
            if deadline == -1 or deadline > (time.time() + shortest_life) * 1000:
                name, *arguments = READS[kind]
                data[key] = comparable(kind, ask(self.url, name, key, *arguments)), deadline
        return data


def comparable(kind, value):
    """Normalizes a value, because servers differ in the order of sets and hashes and in the formatting of scores."""
    if kind == "set":
        return set(value)
    if kind == "hash":
        return dict(zip(value[::2], value[1::2]))
    if kind == "zset":
        return list(zip(value[::2], map(float, value[1::2])))
    return value


class Queue:
    """The application, and the jobs that it has accepted."""

    def __init__(self, command, variables, runs, output, timeout):
        runs.touch()
        self.command = command
        self.variables = variables | {"RUNS": str(runs)}
        self.runs = runs
        self.output = output
        self.timeout = timeout
        self.stage = 0
        # The stage in which each job must succeed.
        self.jobs = {}

    def environment(self, action):
        return self.variables | {"ACTION": action, "STAGE": str(self.stage)}

    def call(self, action, **more):
        environment = self.environment(action) | more
        streams = {"stdout": subprocess.PIPE, "stderr": self.output}
        ended = subprocess.run(self.command, env=environment, timeout=self.timeout, **streams)
        if ended.returncode != 0:
            raise Failure(f"the application failed to {action} jobs")
        return ended.stdout

    def add(self, kind, stage):
        names = [f"{kind}-{self.stage}-{stage}-{number}" for number in range(JOBS[kind])]
        queue = "default" if kind == "retrying" else f"stage{stage}"
        delay = DELAY if kind == "scheduled" else 0
        self.call("add", JOBS=json.dumps([[name, stage, queue, delay] for name in names]))
        self.jobs |= dict.fromkeys(names, stage)

    def count(self):
        """The waiting jobs, as the library sees them. A move without each kind would prove too little."""
        counts = json.loads(self.call("count").splitlines()[-1])
        text = ", ".join(f"{count} {kind}" for kind, count in zip(JOBS, counts))
        if not all(counts):
            raise Failure(f"a kind of jobs is missing before the move: {text}")
        return text

    def work(self):
        """Runs a worker until the jobs of this stage are done, and those that must fail here have failed."""
        done = {f"{name} done {stage}" for name, stage in self.jobs.items() if stage <= self.stage}
        failing = [name for name, stage in self.jobs.items() if stage > self.stage and name.startswith("retrying")]
        expected = done | {f"{name} failed {self.stage}" for name in failing}
        runs = lambda: set(self.runs.read_text().splitlines())
        end = time.monotonic() + self.timeout
        with applications.process(self.command, self.environment("work"), self.output) as worker:
            while not expected <= runs() and worker.poll() is None and time.monotonic() < end:
                time.sleep(0.1)
            worker.stdin.close()
            if code := worker.wait(STOP_TIMEOUT):
                raise Failure(f"the worker ended with code {code}")
        if lost := sorted(expected - runs()):
            raise Failure(f"{len(lost)} jobs are lost, such as {lost[:3]}")
        if wrong := sorted(run for run in runs() - done if " failed " not in run):
            raise Failure(f"{len(wrong)} jobs ran too early, or again after a move, such as {wrong[:3]}")
