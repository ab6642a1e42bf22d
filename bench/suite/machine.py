"""What Linux reports about the machine and its processes."""

import os
import platform
import re
import subprocess
import time
from pathlib import Path

from container import field

TICKS = os.sysconf("SC_CLK_TCK")


def describe(directory):
    """Describes the machine. This takes two seconds, during which the benchmark is otherwise idle."""
    os.sync()
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "cpu": model[1] if model else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_gb": round(field("/proc/meminfo", "MemTotal") / 2**20),
        "file_system": file_system(directory),
        "busy_percent": busy_percent(),
        "syncs_per_second": syncs_per_second(directory),
    }


def file_system(path):
    return subprocess.check_output(["df", "--output=fstype", path], text=True).split()[-1]


def busy_percent():
    def ticks():
        user, nice, system, idle, waiting = map(int, Path("/proc/stat").read_text().split()[1:6])
        return user + nice + system, idle + waiting

    before = ticks()
    time.sleep(1)
    busy, idle = (new - old for new, old in zip(ticks(), before))
    return round(100 * busy / max(busy + idle, 1))


def syncs_per_second(directory):
    """Measures how many 4 KiB appends can be synced per second."""
    path, count, start = directory / "syncs", 0, time.monotonic()
    with open(path, "wb", buffering=0) as file:
        while (seconds := time.monotonic() - start) < 1:
            file.write(b"x" * 4096)
            os.fdatasync(file.fileno())
            count += 1
    path.unlink()
    return round(count / seconds)


def cpu_seconds(process):
    """Returns the CPU time of all threads of a process and of its exited children."""
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / TICKS


def exact_cpu_seconds(process):
    """Returns the CPU time of all threads of a process with nanosecond resolution, excluding children."""
    # Linux's number for the CPU clock of a process.
    return time.clock_gettime((~process.pid << 3) | 2)


def written_bytes(process):
    """Returns the bytes that a process has written to disk. Linux counts a whole folio each time it becomes dirty."""
    return field(f"/proc/{process.pid}/io", "write_bytes")


def anonymous_bytes(process):
    """Returns the anonymous resident memory of a process, which the kernel cannot reclaim."""
    return field(f"/proc/{process.pid}/status", "RssAnon") * 1024


def cached_bytes(directory):
    """Returns how many bytes of the directory's files are in the page cache."""
    files = [path for path in directory.rglob("*") if path.is_file()]
    # It fails for a file that compaction has just removed, and still prints the others.
    sizes = subprocess.run(["fincore", "--bytes", "--noheadings", "--output=RES", *files], capture_output=True)
    return sum(map(int, sizes.stdout.split()))


def disk_bytes(directory):
    return int(subprocess.run(["du", "--summarize", "--block-size=1", directory], capture_output=True).stdout.split()[0])
