#!/usr/bin/env python3
"""Checks that peer_commands.txt lists the commands of real servers. With UPDATE=1, it writes the file.

    peer_commands.py 'Redis 8.8=PATH/redis-server' 'Valkey 9.1=PATH/valkey-server'
"""

import os
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[5] / "tests/testkit/python"))
from processes import ServerProcess, free_port, wait_for  # noqa: E402
from resp import Connection  # noqa: E402

LIST = Path(__file__).resolve().with_suffix(".txt")
HEADER = "# Made by peer_commands.py: the name, the arity and the keywords of each command and subcommand."


def pairs(reply):
    return dict(zip(reply[::2], reply[1::2]))


def keywords(arguments):
    for argument in map(pairs, arguments):
        yield from argument.get("token", "").upper().split()
        yield from keywords(argument.get("arguments", []))


def rows(connection, docs):
    for name, fields in pairs(docs).items():
        fields, arity = pairs(fields), connection.ask("COMMAND", "INFO", name)[0][1]
        yield " ".join([name.lower(), str(arity), *sorted(set(keywords(fields.get("arguments", []))))])
        yield from rows(connection, fields.get("subcommands", []))


def commands(program):
    with tempfile.TemporaryDirectory() as directory:
        port = free_port()
        server = ServerProcess([program, "--port", port, "--save", "", "--dir", directory], Path(directory, "log"))
        try:
            with wait_for("the server answers", lambda: Connection(("127.0.0.1", port), 20), server) as connection:
                return sorted(rows(connection, connection.ask("COMMAND", "DOCS")))
        finally:
            server.stop()


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    lines = [HEADER]
    for name, program in (argument.split("=", 1) for argument in sys.argv[1:]):
        lines += ["", f"[{name}]", *commands(program)]
    if os.environ.get("UPDATE") == "1":
        LIST.write_text("\n".join(lines) + "\n")
    if (listed := LIST.read_text().splitlines()) != lines:
        sys.exit("\n".join([f"{LIST} is stale: review with UPDATE=1 and git diff", *sorted(set(lines) ^ set(listed))]))


main()
