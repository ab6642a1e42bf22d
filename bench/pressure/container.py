"""Runs a server with limits of memory and disk reads, as a container does. Works with cgroups 1 and 2."""

import contextlib
import itertools
import os
import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testkit/python"))
from processes import Failed, ServerProcess, free_port, wait_for  # noqa: E402
from resp import Connection  # noqa: E402

ROOT = Path("/sys/fs/cgroup")
IS_VERSION_2 = (ROOT / "cgroup.controllers").exists()
NUMBERS = itertools.count()


def create_groups():
    """The new groups for memory and for the disk. With cgroups 2, they are the same."""
    name = f"pressure-{os.getpid()}-{next(NUMBERS)}"
    if IS_VERSION_2:
        # A group with processes cannot pass on its controllers, so this is not a child of our own group.
        (ROOT / "cgroup.subtree_control").write_text("+memory +io")
        groups = [ROOT / name] * 2
    else:
        own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        groups = [ROOT / controller / own[controller].lstrip("/") / name for controller in ("memory", "blkio")]
    for group in set(groups):
        group.mkdir()
    return groups


def disk_of(path):
    """MAJOR:MINOR of the disk of a path. Limits apply to whole disks, not to partitions."""
    device = os.stat(path).st_dev
    block = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
    if not block.exists():
        raise Failed(f"{path} is not on a block device; choose another place with --dir")
    return ((block.parent if (block / "partition").exists() else block) / "dev").read_text().strip()


def field(path, name):
    return int(re.search(rf"^{name}:?\s+(\d+)", Path(path).read_text(), re.MULTILINE)[1])


class Container:
    """Ports, a directory for data, and limits, which all outlast restarts of the server."""

    def __init__(self, directory, limit_mb):
        self.directory, self.process = Path(directory), None
        self.port, self.admin_port, self.peer_port, self.sentinel_port = (free_port() for _ in range(4))
        self.directory.mkdir()
        try:
            self.memory, self.io = create_groups()
        except OSError as error:
            raise Failed(f"cannot create a control group, which needs root: {error}") from error
        if limit_mb:
            (self.memory / ("memory.max" if IS_VERSION_2 else "memory.limit_in_bytes")).write_text(str(limit_mb << 20))
        # The file is missing if the kernel has no swap.
        with contextlib.suppress(OSError):
            (self.memory / ("memory.swap.max" if IS_VERSION_2 else "memory.swappiness")).write_text("0")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process:
            self.process.stop()
        for group in {self.memory, self.io}:
            wait_for("the control group is empty", lambda: group.rmdir() is None, timeout=10)

    def launcher(self):
        """The start of a command. It joins the groups before it runs the server, so that all its memory counts."""
        join = "".join(f"echo $$ >{group}/cgroup.procs && " for group in {self.memory, self.io})
        return ["sh", "-c", join + 'exec "$@"', "sh"]

    def spawn(self, arguments):
        self.process = ServerProcess([*self.launcher(), *arguments], self.directory.with_suffix(".log"))

    def ask(self, *commands):
        """Sends commands on a new connection, and returns the last reply."""
        with Connection(("127.0.0.1", self.port), timeout=30) as client:
            return [client.ask(*command.split()) for command in commands][-1]

    def await_data(self, timeout=90):
        wait_for("the server has loaded its data", lambda: self.ask("EXISTS probe") == 0, self.process, timeout=timeout)

    def limit_reads(self, iops):
        disk = disk_of(self.directory)
        if IS_VERSION_2:
            (self.io / "io.max").write_text(f"{disk} riops={iops}")
        else:
            (self.io / "blkio.throttle.read_iops_device").write_text(f"{disk} {iops}")

    def memory_mb(self):
        """With the page cache."""
        return int((self.memory / ("memory.current" if IS_VERSION_2 else "memory.usage_in_bytes")).read_text()) >> 20

    def heap_mb(self):
        return field(self.memory / "memory.stat", "anon" if IS_VERSION_2 else "rss") >> 20

    def oom_kills(self):
        return field(self.memory / ("memory.events" if IS_VERSION_2 else "memory.oom_control"), "oom_kill")

    def cpu_seconds(self):
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def disk_traffic(self):
        """The bytes that the process has read and written."""
        return [field(f"/proc/{self.process.pid}/io", name) for name in ("read_bytes", "write_bytes")]

    def disk_mb(self):
        blocks = {}
        for folder, _, names in os.walk(self.directory):
            for name in names:
                # Compaction removes files meanwhile.
                with contextlib.suppress(FileNotFoundError):
                    status = os.stat(Path(folder, name))
                    blocks[status.st_ino] = status.st_blocks
        return round(sum(blocks.values()) * 512 / 2**20)
