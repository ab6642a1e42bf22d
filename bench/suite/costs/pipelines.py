"""Sends encoded pipelines without parsing their replies, so that the client takes little time."""

import re

from resp import request

from ..connection import fail

PING, PONG = request("PING"), b"+PONG\r\n"
# No value of the rows has a line break, or begins like an error.
ERROR = re.compile(rb"\n-[A-Z][^\r]*")


def send(client, pipelines):
    """Waits for the replies of each pipeline before it sends the next one."""
    for pipeline in pipelines:
        client.socket.sendall(pipeline + PING)
        received = b"\n"
        while not received.endswith(PONG):
            received = received[-len(PONG) :] + (client.socket.recv(1 << 16) or fail("the server closed the connection"))
            if error := ERROR.search(received):
                fail(f"{bytes(pipeline[:100])} was refused: {error[0].strip()}")
