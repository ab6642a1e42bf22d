"""The run `faults`: jobs and searches, while nodes fail and an operator works."""

import random
import shutil
import signal
import time

from container import Connection, Container, Failed, free_port, wait_for
from nodes import administer, await_health, await_readiness, leader_of

from . import documents
from .background import repeating
from .jobs import Jobs, check_jobs
from .levels import SERVER_OPTIONS, Levels
from .model import COUNTER
from .monitor import monitored

# Seconds without a heartbeat, after which the cluster believes that a node is lost.
SILENCE = 15


def add_options(add):
    documents.add_options(add, 300_000)
    add("--seconds", type=float, default=3600, help="duration of the load; longer until each event has happened once")
    add("--jobs", type=float, default=100, help="jobs a second")
    add("--pause", type=float, default=60, metavar="S", help="time between events; a node is down for up to half of it")
    add("--seed", type=int, default=random.randrange(10**6), help="decides the order of the events")


def address(node):
    return f"127.0.0.1:{node.port}"


class Events:
    def __init__(self, run, served, jobs):
        self.run, self.served, self.jobs, self.random = run, served, jobs, random.Random(run.options.seed)
        # One node never stops, so that its leaks add up.
        self.survivor, *self.victims = run.nodes

    def cause_all(self):
        options = self.run.options
        kinds = [self.kill_leader, self.kill_follower, self.restart_leader, self.replace_node, self.restore_backup]
        end, missing = time.monotonic() + options.seconds, set(kinds)
        while True:
            for event in self.random.sample(kinds, len(kinds)):
                time.sleep(options.pause)
                if not missing and time.monotonic() > end:
                    return
                self.run.note(event.__name__.replace("_", " "))
                event()
                missing.discard(event)
                await_health(self.run, self.survivor, options.timeout)
                self.jobs.await_progress(self.survivor)

    def cluster(self, *arguments):
        administer(self.run, self.survivor, "cluster", *arguments)

    def interrupt(self, node, how):
        self.served.stop(node, how)
        time.sleep(self.random.uniform(0, self.run.options.pause / 2))
        self.start(node)

    def start(self, node):
        print(f"{'':12}{node.directory.name} is ready after {self.served.start(node):.1f} s", flush=True)

    def interrupt_leader(self, how):
        node = self.random.choice(self.victims)
        self.cluster("transfer", address(node))
        wait_for("the handover", lambda: leader_of(self.run) is node)
        self.interrupt(node, how)
        self.cluster("rebalance")

    def kill_leader(self):
        self.interrupt_leader(signal.SIGKILL)

    def restart_leader(self):
        self.interrupt_leader(signal.SIGTERM)

    def kill_follower(self):
        leader = leader_of(self.run)
        self.interrupt(self.random.choice([node for node in self.victims if node is not leader]), signal.SIGKILL)

    def replace_node(self):
        """The new node has no files, and only the Sentinel port of the old one, because BullMQ knows no other."""
        node = self.random.choice(self.victims)
        lost = address(node)
        self.served.stop(node, signal.SIGKILL)
        shutil.rmtree(node.directory)
        node.port, node.peer_port = free_port(), free_port()
        self.start(node)
        time.sleep(SILENCE)
        self.cluster("remove", lost, "--lost", "--until-done")
        # It was ready without a replica, and now builds the index.
        await_readiness(node, self.run.options.timeout)

    def restore_backup(self):
        """The restored server must have the data of one moment during the backup."""
        run, model, backup = self.run, self.served.model, self.run.scratch / "backup"
        earliest, jobs = model.acknowledged, self.jobs.acknowledged
        administer(run, self.survivor, "backup", backup)
        moments = range(earliest, len(model.totals))
        with Container(run.scratch / "restored", run.options.limit) as restored:
            run.spawn(restored)
            restored.await_data()
            administer(run, restored, "restore", backup)
            await_readiness(restored, run.options.timeout)
            with Connection(("127.0.0.1", restored.port), run.options.timeout) as client:
                if (writes := int(client.ask("GET", COUNTER))) not in moments:
                    raise Failed(f"the backup has {writes} writes, which is not in {moments}")
                # The search waits for the index of the new data.
                client.ask(*model.probes[0].command, "TIMEOUT", 0)
                self.served.compare(client, writes)
                queued = check_jobs(client, jobs)
            run.stop(restored, signal.SIGTERM)
        print(f"{'':12}equal after {writes:,} writes; {jobs - queued:,} jobs done, {queued} queued", flush=True)
        for directory in (backup, restored.directory):
            shutil.rmtree(directory)


def scenario(run):
    """BullMQ and searches on a replicated server, while nodes are killed, restarted and replaced, and backups are restored."""
    print(f"--seed {run.options.seed}")
    run.options.server_options = run.options.server_options or SERVER_OPTIONS
    served = documents.Documents(run)
    with monitored(run, served):
        served.fill()
        served.rewrite_all()
        with Jobs(run) as jobs:
            events = Events(run, served, jobs)
            levels = Levels(events.survivor)
            with served.in_use(), repeating(levels.sample, 1 / run.options.interval):
                events.cause_all()
            jobs.drain()
        with Connection(("127.0.0.1", leader_of(run).port), 60) as client:
            if queued := check_jobs(client, jobs.acknowledged):
                raise Failed(f"{queued} jobs are still queued")
        served.check()
        levels.check(run.options.seconds)
