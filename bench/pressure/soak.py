#!/usr/bin/env python3
"""Long runs under a memory limit. Fails if a server is killed or a key is missing. See README.md."""

import argparse
import contextlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from container import Container, Failed, wait_for
from long_run import TIMEOUT, Run
from nodes import await_health, found_replicated_server, leader_of
from scenarios import faults, rolling_restart


def many_keys(run):
    """One server: a fill, reads, and a restart after each kind of stop."""
    [node], options = run.nodes, run.options
    run.spawn(node, ["--durability", "interval:1s"])
    node.await_data()
    run.load(node, "fill-strings")
    for work in ("get-uniform", "get-zipf"):
        run.load(node, work, options.seconds)
    for how in (signal.SIGTERM, signal.SIGKILL):
        # So that the log has records after its last checkpoint.
        run.load(node, "set-uniform", options.seconds)
        start = time.monotonic()
        arguments = run.stop(node, how)
        stopped = time.monotonic()
        run.sample("restart")
        run.spawn(node, arguments)
        node.await_data(TIMEOUT)
        run.note(f"start after {how.name}", f"{time.monotonic() - stopped:.1f} s; the stop took {stopped - start:.1f} s")
        run.sample("restart")
        if (found := node.ask("DBSIZE")) != options.keys:
            raise Failed(f"{found} of {options.keys} keys are left after {how.name}")
        run.load(node, "get-uniform", options.seconds)
    if options.read_all:
        run.load(node, "get-all")


def operate(run, start):
    """Makes a backup after a fifth of the time, and stops a follower for the third fifth. Returns that node."""

    def await_fifth(number):
        while time.monotonic() < start + run.options.seconds * number / 5:
            if not run.running:
                raise Failed("the run has ended")
            time.sleep(0.1)
        return time.monotonic()

    began = await_fifth(1)
    run.note("backup")
    backup = run.command_line(leader_of(run), "backup", run.scratch / "backup")
    if backup.wait():
        raise Failed(f"the backup failed: {backup.report()}")
    run.note("backup done", f"{time.monotonic() - began:.1f} s")
    shutil.rmtree(run.scratch / "backup")
    await_fifth(2)
    leader = leader_of(run)
    follower = next(node for node in run.nodes if node is not leader)
    run.note("follower stops")
    arguments = run.stop(follower, signal.SIGTERM)
    time.sleep(run.options.seconds / 5)
    began = time.monotonic()
    run.note("follower starts")
    run.spawn(follower, arguments)
    await_health(run, follower)
    run.note("follower caught up", f"{time.monotonic() - began:.1f} s")
    return follower


def endurance(run):
    """A replicated server under a mixed load, with a backup and a follower that falls behind."""
    found_replicated_server(run)
    run.load(leader_of(run), "fill-strings")
    start, seconds = time.monotonic(), run.options.seconds
    operator = ThreadPoolExecutor().submit(operate, run, start)
    # The load continues until the follower has caught up.
    while (left := start + seconds - time.monotonic()) > 0 or not operator.done():
        if operator.done():
            operator.result()
        try:
            run.load(leader_of(run), "soak", min(max(left, run.options.interval), seconds / 5))
        except Failed as error:
            # A change of the leader closes all connections.
            if any(sample["missing"] for sample in run.samples):
                raise
            run.check_memory()
            run.note("connections lost", str(error))
            time.sleep(1)
    follower = operator.result()
    run.load(leader_of(run), "get-all")
    run.load(follower, "get-all", extra=["-f"])


def slow_disks(run):
    """Overwrites with few reads a second, on a single server and on a replicated one; then a failover."""

    def overwrite(node, servers):
        run.load(node, "fill-strings")
        for server in servers:
            server.limit_reads(run.options.iops)
        return run.load(node, "set-uniform", run.options.seconds)

    with Container(run.scratch / "single", run.options.limit) as single:
        run.note("single server")
        run.spawn(single)
        single.await_data()
        single_rate = overwrite(single, [single])
        run.stop(single, signal.SIGKILL)
    run.note("replicated server")
    found_replicated_server(run)
    leader = leader_of(run)
    run.note("share of the single rate", f"{overwrite(leader, run.nodes) / single_rate:.2f}")
    time_failover(run, leader)


def slow_followers(run):
    """Overwrites while only the followers have few reads a second; then a failover."""
    found_replicated_server(run)
    leader = leader_of(run)
    run.load(leader, "fill-strings")
    await_health(run, leader)
    for node in run.nodes:
        if node is not leader:
            node.limit_reads(run.options.iops)
    run.load(leader, "set-uniform", run.options.seconds)
    time_failover(run, leader)


def time_failover(run, leader):
    is_ok = run.command_line(leader, "cluster", "status").wait() == 0
    run.stop(leader, signal.SIGKILL)
    killed = time.monotonic()
    wait_for("a write", lambda: leader_of(run).ask("SET probe 1") == "OK", timeout=300)
    run.note("failover", f"{time.monotonic() - killed:.1f} s; the status was {'ok' if is_ok else 'not ok'}")


def time_under_load(run, event, server, action):
    """Runs `action` while a server gets the mixed load."""

    def timed():
        began = time.monotonic()
        action()
        return time.monotonic() - began

    done = ThreadPoolExecutor().submit(timed)
    while not done.done():
        run.load(server, "soak", run.options.interval)
    run.note(event, f"{done.result():.1f} s")


def catch_up(run):
    """A follower misses some seconds of the mixed load, and catches up while it continues."""
    found_replicated_server(run)
    leader = leader_of(run)
    follower = next(node for node in run.nodes if node is not leader)
    run.load(leader, "fill-strings")
    await_health(run, follower)
    arguments = run.stop(follower, signal.SIGTERM)
    run.load(leader, "soak", run.options.seconds)
    run.spawn(follower, [*arguments, "--log-level", "debug"])
    time_under_load(run, "follower caught up", leader, lambda: await_health(run, follower))
    describe_catch_up(follower)
    run.load(follower, "get-all", extra=["-f"])
    if run.options.redis:
        for node in run.nodes:
            run.stop(node, signal.SIGKILL)
        full_sync_of_redis(run)


def received_bytes(node):
    """Over all open connections of a server."""
    sockets = subprocess.run(["ss", "-tinpOH"], check=True, capture_output=True, text=True).stdout
    return sum(map(int, re.findall(rf"pid={node.process.pid},.*bytes_received:(\d+)", sockets)))


def describe_catch_up(follower):
    way = "a snapshot" if "snapshot installed shard=1" in follower.process.log.read_text() else "the log"
    print(f"{'':12}by {way}; it has received {received_bytes(follower) / 1e6:.2f} MB")


def tiny_writes(run):
    """The leader is killed, and misses tiny writes, each in an entry of its own."""
    found_replicated_server(run)
    absent = leader_of(run)
    run.load(absent, "fill-strings")
    await_health(run, absent)
    arguments = run.stop(absent, signal.SIGKILL)
    leader_of(run).ask(*["INCR counter"] * run.options.writes)
    time.sleep(run.options.seconds)
    run.spawn(absent, [*arguments, "--log-level", "debug"])
    await_health(run, absent)
    describe_catch_up(absent)
    if (found := int(absent.ask("READONLY", "GET counter"))) != run.options.writes:
        raise Failed(f"the counter is {found}")


def full_sync_of_redis(run):
    """With the same data and load, and without a limit of memory."""
    with Container(run.scratch / "primary", 0) as primary, Container(run.scratch / "replica", 0) as replica:
        for node in (primary, replica):
            place = ["--dir", node.directory, "--bind", "127.0.0.1", "--port", node.port]
            node.spawn([run.options.redis, *place, "--save", "", "--appendonly", "yes", "--repl-diskless-sync-delay", 0])
            node.await_data()
        run.load(primary, "fill-strings")

        def sync():
            replica.ask(f"REPLICAOF 127.0.0.1 {primary.port}")
            wait_for("a full sync", lambda: replica.ask("ROLE")[3] == "connected", replica.process, timeout=TIMEOUT)

        time_under_load(run, "full sync of Redis", primary, sync)


def add_scenario(scenarios, name, scenario, nodes, limit):
    """Returns the function that adds an option."""
    own = scenarios.add_parser(name, help=scenario.__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    own.set_defaults(scenario=scenario, nodes=nodes)
    add = own.add_argument
    add("programs", type=Path, help="the folder with aryavarth and aryavarth-server")
    add("--limit", type=int, default=limit, metavar="MB", help="memory of each server")
    add("--interval", type=float, default=5, metavar="S", help="time between samples")
    add("--server-options", type=shlex.split, default=[], metavar="TEXT", help="more options of the servers")
    add("--dir", help="where the data goes, instead of the temporary directory")
    add("--out", type=Path, default=name, metavar="NAME", help="writes NAME.csv, NAME.svg and NAME.*.log")
    return add


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    scenarios = parser.add_subparsers(required=True)
    for name, scenario, nodes, keys, value_bytes, limit, seconds, of_what in [
        ("keys", many_keys, 1, 100_000_000, 32, 2048, 30, "each load after the fill"),
        ("endurance", endurance, 3, 3_000_000, 0, 256, 3600, "the mixed load"),
        ("slow-disks", slow_disks, 3, 800_000, 0, 128, 20, "the overwrites"),
        ("slow-followers", slow_followers, 3, 800_000, 0, 128, 20, "the overwrites"),
        ("catch-up", catch_up, 3, 600_000, 0, 256, 30, "the follower's absence"),
        ("tiny-writes", tiny_writes, 3, 10_000, 10_000, 256, 10, "the pause in which logs are purged"),
    ]:
        add = add_scenario(scenarios, name, scenario, nodes, limit)
        add("--keys", type=int, default=keys, help="number of keys")
        add("--value-bytes", type=int, default=value_bytes, help="length of values; 0 for about 500 bytes")
        add("--seconds", type=float, default=seconds, help=f"duration of {of_what}")
        add("--rate", type=int, default=0, help="cap of requests a second, except in fills and checks; 0 for none")
        if scenario in (slow_disks, slow_followers):
            add("--iops", type=int, default=500, help="reads a second of each slow server")
        if scenario is many_keys:
            add("--read-all", action="store_true", help="reads each key in the end, besides counting them")
        if scenario is tiny_writes:
            add("--writes", type=int, default=12_000, help="number of missed writes")
        if scenario is catch_up:
            add("--redis", metavar="PROGRAM", help="also times a full sync of this redis-server")
    rolling_restart.add_options(add_scenario(scenarios, "search", rolling_restart.scenario, 3, 256))
    faults.add_options(add_scenario(scenarios, "faults", faults.scenario, 3, 256))
    return parser.parse_args()


def main():
    options = parse_options()
    # So that the control groups are removed.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir)))
        nodes = [stack.enter_context(Container(scratch / f"node-{it}", options.limit)) for it in range(options.nodes)]
        run = Run(options, scratch, nodes, stack.enter_context(options.out.with_suffix(".csv").open("w", newline="")))
        try:
            options.scenario(run)
            run.check_memory()
        except (Failed, OSError) as error:
            run.sample("failed")
            sys.exit(f"FAILED: {error}" + "".join(f"\n{node.process.report()}" for node in nodes if node.process))
        finally:
            run.running.clear()
            run.finish()
    print("ok: no server was killed, and no key is missing")


if __name__ == "__main__":
    main()
