"""The CPU time that servers spend on the requests of a client."""

import time

from .. import machine


def cpu_seconds(processes, work, seconds=0):
    """For one call of `work`, which is repeated for `seconds`. Background work in that time counts."""
    before = sum(map(machine.exact_cpu_seconds, processes))
    calls, end = 0, time.monotonic() + seconds
    while not calls or time.monotonic() < end:
        work()
        calls += 1
    return (sum(map(machine.exact_cpu_seconds, processes)) - before) / calls
