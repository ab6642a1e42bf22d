"""Whether memory and disk level off under a load that keeps the amount of data constant."""

from collections import defaultdict
from statistics import mean

from container import Container, Failed

# The mean of the last third of a run may be that of the second times `GROWTH`, plus these megabytes.
GROWTH = 1.1
SLACK = {Container.heap_mb: 8, Container.disk_mb: 0}
# In a shorter run, caches and logs are still filling.
MIN_SECONDS = 1800
# A busy store keeps four segments of stale data. These are a quarter of this log, as in a large store with default segments.
SERVER_OPTIONS = ["--segment-size", "8mb"]


class Levels:
    def __init__(self, node):
        """The node must run all the time, as a restart would hide a leak."""
        self.node, self.samples = node, defaultdict(list)

    def sample(self):
        for figure in SLACK:
            self.samples[figure].append(figure(self.node))

    def check(self, seconds):
        growing = []
        for figure, samples in self.samples.items():
            third = max(len(samples) // 3, 1)
            first, second, last = mean(samples[:third]), mean(samples[-2 * third :][:third]), mean(samples[-third:])
            print(f"{self.node.directory.name}, mean {figure.__name__} in each third: {first:.0f}, {second:.0f}, {last:.0f}")
            if last > GROWTH * second + SLACK[figure]:
                growing.append(figure.__name__)
        if seconds < MIN_SECONDS:
            print(f"not checked in less than {MIN_SECONDS} s: whether these level off")
        elif growing:
            raise Failed(f"still growing: {', '.join(growing)}")
