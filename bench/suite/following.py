"""The part that measures how fast a replica applies the changes of a Redis.

The replica is paused while `redis-benchmark` writes to the source. The time runs from its release until it has acknowledged
the last change.
"""

import time

from processes import wait_for

from .connection import fail
from .servers import OURS, REDIS, Server, new_table
from .table import Figure

CHANGES = 500_000
ROWS = {
    Figure("set", "`SET`"): "SET key:__rand_int__ " + "v" * 100,
    Figure("hset", "`HSET`, small hashes"): "HSET hash:__rand_int__ field __rand_int__",
    Figure("lpush", "`LPUSH`, one list"): "LPUSH list __rand_int__",
    Figure("zadd", "`ZADD`, one sorted set"): "ZADD board __rand_int__ member:__rand_int__",
}
WITHOUT_FILES = REDIS.but("no files", "--save ''")
SOURCE = REDIS.but("no files", "--save '' --client-output-buffer-limit 'replica 0 0 0' --repl-diskless-sync-delay 0")


def measure(workspace):
    setups, changes = [OURS, WITHOUT_FILES], workspace.scaled(CHANGES)
    table = new_table(workspace, setups, f"{changes:,} changes of a Redis without files.")
    for order in workspace.turns(setups):
        for figure, command in ROWS.items():
            for setup in order:
                with Server(workspace, SOURCE) as source, Server(workspace, setup) as replica:
                    table.add(figure, setup, changes / seconds_to_catch_up(source, replica, command, changes))
    return table


def seconds_to_catch_up(source, replica, command, changes):
    with source.connect() as writer, replica.connect() as reader:
        reader.call("REPLICAOF", "127.0.0.1", source.port)

        def follows():
            return writer.call("WAIT", 1, 100) == "1" and reader.info()["master_link_status"] == "up"

        wait_for("the replica follows", follows, source.process, replica.process)
        replica.pause()
        source.benchmark(command, 50, 100, changes, 100_000)
        writer.call("SET", "last", 1)
        start = time.monotonic()
        with replica.turn(command.split()[0]):
            if writer.call("WAIT", 1, 50_000) != "1" or writer.info()["sync_full"] != "1":
                fail("the replica has not caught up")
            return time.monotonic() - start
