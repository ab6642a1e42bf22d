"""Starts the servers of a run on the loopback address, and judges their exits, logs, memory and CPU time."""

import os
import re
import resource
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path

from processes import Process, free_port
from resp import Connection

# The limits of the servers in MiB, and how many times a process may use each: docs/security.md explains the factors.
LIMITS = {
    "search-max-memory": (32, 1),
    "maxmemory-clients": (32, 4),
    "script-memory-limit": (16, 4),
    "memory-budget": (32, 1),
    "snapshot-memory": (32, 1),
}
# Additional memory in MiB for the idle process, the key index, and memory that the allocator has not released.
ALLOWANCE = 224
MAX_MEMORY = ALLOWANCE + sum(size * times for size, times in LIMITS.values())
# The kernel enforces this limit in bytes, even while the watching thread gets no CPU.
MAX_DATA_SEGMENT = 4 << 30
# Maximum server CPU time per step, in seconds. The wall-clock limit catches deadlocks, which use no CPU.
MAX_CPU = 120
MAX_WAIT = 600
SETTINGS = {
    "bind": "127.0.0.1",
    "admin-address": "",
    "io-threads": 2,
    "maxmemory": "96mb",
    "max-value-length": "24mb",
    "proto-max-bulk-len": "24mb",
    "segment-size": "4mb",
    "search-timeout": 2000,
    **{name: f"{size}mb" for name, (size, _) in LIMITS.items()},
}
TOPOLOGIES = {"single": {}, "replicated": {"replicated": "yes"}, "sharded": {"cluster": "yes", "routing": "forward"}}
# A panic that the server has caught counts, too.
PANIC = re.compile(rb"^.*(panicked|process crashed by).*$", re.MULTILINE)


class Finding(Exception):
    """A failure found by the fuzzer. Its arguments are the kind, which shrinking preserves, and the details."""

    def __str__(self):
        return ": ".join(self.args)


class Node:
    def __init__(self, folder, program, settings):
        folder.mkdir()
        self.folder, self.address = folder, ("127.0.0.1", free_port())
        settings = {**settings, "dir": folder / "store", "port": self.address[1]}
        self.arguments = [program, *(f"--{name}={value}" for name, value in settings.items())]
        self.process, self.may_exit, self.checked, self.peak = None, False, 0, 0

    def start(self):
        self.process = Process(self.arguments, self.folder / "log", cwd=self.folder)
        self.may_exit = False
        resource.prlimit(self.process.pid, resource.RLIMIT_DATA, (MAX_DATA_SEGMENT, MAX_DATA_SEGMENT))

    def read_proc(self, name):
        try:
            return Path(f"/proc/{self.process.pid}/{name}").read_text()
        except OSError:
            return ""

    def cpu_seconds(self):
        return sum(map(int, self.read_proc("stat").rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")

    def check(self):
        code = self.process.poll()
        # Exclude mapped files, because the kernel can reclaim their pages.
        memory = sum(map(int, re.findall(r"(?:RssAnon|VmSwap):\s*(\d+)", self.read_proc("status")))) >> 10 if code is None else 0
        self.peak = max(self.peak, memory)
        if memory > MAX_MEMORY:
            raise Finding("memory", f"{self.folder.name} has {memory} MiB, and its limits allow {MAX_MEMORY}")
        with self.process.log.open("rb") as log:
            log.seek(self.checked)
            output = log.read()
        self.checked += output.rfind(b"\n") + 1
        if panic := PANIC.search(output):
            raise Finding("panic", f"{self.folder.name}: {panic[0][:600].decode(errors='replace')}")
        if code is not None and not (self.may_exit and code in (0, -signal.SIGKILL)):
            raise Finding("exit", self.process.report())


class Servers:
    """While its `with` block runs, a thread checks all nodes, and kills them at the first finding."""

    def __init__(self, folder, programs, topology, settings):
        # Spares are single servers that receive copies of the data, and no random commands.
        self.folder, self.topology, self.spares = folder, topology, []
        self.programs, self.finding, self.lock, self.has_ended = programs, None, threading.Lock(), threading.Event()
        program, settings = programs / "aryavarth-server", SETTINGS | settings | TOPOLOGIES[topology]
        if topology == "single":
            self.nodes = [Node(folder / "node-0", program, settings)]
            return
        peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        (folder / "secret").write_text("the secret of all nodes")
        settings |= {"join": ",".join(peers), "cluster-secret-file": folder / "secret", "cluster-timeout": "10s"}
        self.nodes = [Node(folder / f"node-{at}", program, settings | {"peer-address": peer}) for at, peer in enumerate(peers)]

    def __enter__(self):
        threading.Thread(target=self.watch, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.has_ended.set()
        with self.lock:
            for node in self.started():
                node.process.stop()

    def started(self):
        return [node for node in self.nodes + self.spares if node.process]

    def watch(self):
        while not self.has_ended.wait(0.02):
            self.inspect()

    def inspect(self):
        with self.lock:
            try:
                for node in self.started() if not self.finding and not self.has_ended.is_set() else []:
                    node.check()
            except Finding as finding:
                self.finding = finding
                for node in self.started():
                    node.process.kill()

    def check(self):
        if self.finding:
            raise self.finding

    def hang_detector(self, what):
        """Returns a function to poll while waiting. It raises a `Finding` if a server has failed or hangs."""
        begun, before = time.monotonic(), [node.cpu_seconds() for node in self.nodes]

        def check():
            self.check()
            cpu, waited = max(node.cpu_seconds() - seconds for node, seconds in zip(self.nodes, before)), time.monotonic() - begun
            if cpu > MAX_CPU or waited > MAX_WAIT:
                raise Finding("hang", f"no {what} after {waited:.0f} s, in which a server took {cpu:.0f} s of CPU time")

        return check

    def wait_for(self, what, condition):
        check = self.hang_detector(what)
        while True:
            try:
                if result := condition():
                    return result
            except OSError:
                pass
            check()
            time.sleep(0.02)

    def ask(self, node, *words):
        with Connection(node.address, 10) as connection:
            return connection.ask(*words)

    def spawn(self):
        with self.lock:
            for node in self.nodes:
                node.start()

    def add_spare(self, name, settings, fill=lambda _: None):
        """Starts a spare after `fill` has written to its directory, and waits until it serves."""
        node = Node(self.folder / name, self.programs / "aryavarth-server", settings)
        (node.folder / "store").mkdir()
        fill(node.folder / "store")
        with self.lock:
            node.start()
            self.spares.append(node)
        self.wait_for("service", lambda: self.serves(node))
        return node

    def remove_spare(self, node):
        self.inspect()
        self.check()
        with self.lock:
            self.spares.remove(node)
        node.process.stop()
        shutil.rmtree(node.folder)

    def found(self):
        self.spawn()
        if len(self.nodes) > 1:
            init = [self.programs / "aryavarth", "--addr", "{}:{}".format(*self.nodes[0].address), "cluster", "init"]
            self.wait_for("new cluster", lambda: self.is_founded() or subprocess.run(init, capture_output=True, check=False).returncode == 0)
        self.await_service()

    def is_founded(self):
        try:
            return self.serves(self.nodes[0])
        except OSError:
            return False

    def serves(self, node):
        return "loading:1" not in self.ask(node, "INFO", "persistence") and self.ask(node, "EXISTS", "a") is not None

    def await_service(self):
        self.wait_for("service", lambda: all(map(self.serves, self.nodes)))

    def await_indexes(self):
        def is_current(node):
            lines = [line for line in self.ask(node, "INFO", "search").splitlines() if "pending=" in line and "too_large=1" not in line]
            return all("pending=0" in line and "percent=100" in line for line in lines)

        self.wait_for("end of indexing", lambda: all(map(is_current, self.nodes)))

    def stop(self, how):
        self.inspect()
        with self.lock:
            for node in self.nodes:
                node.may_exit = True
                node.process.send_signal(how)
        self.wait_for("shutdown", lambda: all(node.process.poll() is not None for node in self.nodes))
        self.inspect()
        self.check()

    def restart(self, how):
        self.stop(how)
        self.spawn()
        self.await_service()
        self.await_indexes()
