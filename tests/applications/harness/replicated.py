"""Three servers with Sentinel ports, and their faults: this server, or Redis for comparison."""

import json
import signal

from processes import ServerProcess, free_port, wait_for

from .protocol import ask


class Machine:
    """The processes that fail together: a server and its Sentinel."""

    def __init__(self, directory, log):
        self.directory = directory
        self.log = log
        self.port = free_port()
        self.sentinel_port = free_port()
        self.forward_port = free_port()
        self.url = f"redis://127.0.0.1:{self.port}"
        self.sentinel_url = f"redis://127.0.0.1:{self.sentinel_port}"
        self.commands = []
        self.processes = []

    def start(self):
        self.processes = [ServerProcess(command, self.log) for command in self.commands]
        wait_for(f"{self.sentinel_url} to answer", lambda: ask(self.sentinel_url, "PING"), self.processes[0])

    def signal(self, number):
        for process in self.processes:
            process.send_signal(number)

    def kill(self):
        self.signal(signal.SIGKILL)
        for process in self.processes:
            process.wait()

    def named_port(self):
        """The port of the master that its Sentinel names, or None."""
        try:
            address = ask(self.sentinel_url, "SENTINEL", "get-master-addr-by-name", "mymaster", timeout=1)
        except OSError:
            return None
        return int(address[1]) if address else None


class Replicated:
    """Base class for replicated Aryavarth and Redis deployments."""

    def __init__(self, directory, log):
        self.machines = [Machine(directory / str(number), log) for number in range(3)]

    def await_healthy(self):
        """Waits until all machines work and name the same leader. Returns that machine."""
        found = []

        def is_whole():
            ports = {machine.named_port() for machine in self.machines}
            found[:] = [machine for machine in self.machines if {machine.port} == ports]
            return found and self.is_whole(found[0])

        wait_for("all servers to follow one leader", is_whole, self.machines[0].processes[0])
        return found[0]


class Aryavarth(Replicated):
    def __init__(self, directory, log, program):
        super().__init__(directory, log)
        peers = [f"127.0.0.1:{free_port()}" for _ in self.machines]
        for machine, peer in zip(self.machines, peers):
            command = [program, "--replicated", "--dir", machine.directory, "--addr", f"127.0.0.1:{machine.port}"]
            command += ["--peer-addr", peer, "--sentinel-port", machine.sentinel_port, "--admin-address", ""]
            command += ["--forward-port", machine.forward_port]
            machine.commands = [command + (["--init"] if peer == peers[0] else ["--join", peers[0]])]

    def status(self, leader):
        return json.loads(ask(leader.url, "CLUSTER", "STATUS"))

    def is_whole(self, leader):
        status = self.status(leader)
        has_copies = len(status["copies"]["live"]) == len(self.machines)
        return status["state"] == "ok" and status["moves"] == 0 and has_copies

    def hand_over(self, leader):
        follower = next(node for node in self.status(leader)["nodes"] if not node["client"].endswith(f":{leader.port}"))
        ask(leader.url, "CLUSTER", "TRANSFER", "ALL", str(follower["id"]))


class Redis(Replicated):
    """A Redis deployment that syncs every write, and whose Sentinels suspect a master as quickly as Raft does."""

    def __init__(self, directory, log, program="redis-server"):
        super().__init__(directory, log)
        first = self.machines[0]
        for machine in self.machines:
            machine.directory.mkdir()
            common = f"bind 127.0.0.1\ndir {machine.directory}\n"
            server, sentinel = machine.directory / "redis.conf", machine.directory / "sentinel.conf"
            server.write_text(
                f"{common}port {machine.port}\nappendonly yes\nappendfsync always\nrepl-diskless-sync-delay 0\n"
                + ("" if machine is first else f"replicaof 127.0.0.1 {first.port}\n")
            )
            sentinel.write_text(
                f"{common}port {machine.sentinel_port}\nsentinel monitor mymaster 127.0.0.1 {first.port} 2\n"
                "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 5000\n"
            )
            machine.commands = [[program, server], [program, sentinel, "--sentinel"]]

    def is_whole(self, leader):
        def is_ready(machine):
            lists = [ask(machine.sentinel_url, "SENTINEL", what, "mymaster") for what in ("replicas", "sentinels")]
            flags = [fields[fields.index("flags") + 1] for instances in lists for fields in instances]
            is_tilted = "sentinel_tilt:1" in ask(machine.sentinel_url, "INFO")
            return flags == ["slave", "slave", "sentinel", "sentinel"] and not is_tilted

        return ask(leader.url, "INFO", "replication").count("state=online") == 2 and all(map(is_ready, self.machines))

    def hand_over(self, leader):
        ask(leader.sentinel_url, "SENTINEL", "FAILOVER", "mymaster")
