"""The jobs of `celery-jobs`, `bullmq-jobs` and `sidekiq-jobs`, and whether each ran as often as it should.

An application queues the jobs 1 to 1000. Each run of a job appends a line to the file RUNS: its number, how often it
ran before, and "early" if it was delayed and ran too soon.

    job 10, 20, …   fails at the first run, and is run again:   10 0     10 1
    job 1, 11, …    is delayed by some seconds:                 11 0
    all others      run once, at once:                          12 0

The application then waits until its standard input is closed, stops its workers, and checks that its queue is empty.
"""

import time
from collections import Counter

COUNT = 1000
EXPECTED = {f"{job} 0" for job in range(1, COUNT + 1)} | {f"{job} 1" for job in range(10, COUNT + 1, 10)}
# Seconds without a run before the harness stops waiting. Queues run the jobs of a lost worker again sooner: BullMQ after
# up to 60, as it looks for them every 30 seconds and acts when it finds them twice.
IDLE_TIMEOUT = 120
# Seconds from killing a node to restarting it.
DOWN_TIME = 3


class Runs:
    """The runs of all jobs so far."""

    def __init__(self, path):
        self.path = path
        self.kills = 0
        path.write_text("")

    def read(self):
        return Counter(self.path.read_text().splitlines())

    def watch(self, application, nodes, timeout):
        """Waits until all jobs have run, or none has for a while. Kills and restarts nodes three times meanwhile."""
        end = time.monotonic() + timeout
        seen, last_progress = 0, time.monotonic()
        while application.poll() is None and time.monotonic() < end:
            runs = self.read()
            if EXPECTED <= runs.keys() or time.monotonic() > last_progress + IDLE_TIMEOUT:
                return
            if runs.total() > seen:
                seen, last_progress = runs.total(), time.monotonic()
            # Kill a node after 20 %, 40 % and 60 % of the expected runs.
            if nodes and self.kills < 3 and seen > len(EXPECTED) * (self.kills + 1) / 5:
                node = nodes[self.kills % len(nodes)]
                self.kills += 1
                node.kill()
                time.sleep(DOWN_TIME)
                node.start()
            time.sleep(0.1)

    def lost(self):
        """The jobs of which a run is missing."""
        return sorted({int(run.split()[0]) for run in EXPECTED - self.read().keys()})

    def problem(self, losses_per_kill):
        """What is wrong with the runs, or None."""
        runs, lost = self.read(), self.lost()
        if len(lost) > self.kills * losses_per_kill:
            return f"{len(lost)} jobs are lost, such as {lost[:3]}"
        early = [run for run in runs if run.endswith("early")]
        if early:
            return f"{len(early)} jobs ran before their time, such as {early[:3]}"
        repeated = list(runs - Counter(EXPECTED))
        if repeated and not self.kills:
            return f"{len(repeated)} runs happened more than once, such as {repeated[:3]}"
        return None

    def summary(self):
        repeated = (self.read() - Counter(EXPECTED)).total()
        kills = f", {self.kills} kills" if self.kills else ""
        return f"{COUNT} jobs, {len(self.lost())} lost, {repeated} runs repeated{kills}"
