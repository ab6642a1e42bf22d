"""A connection to any server, which sends loads without parsing their replies."""

import resp
from processes import Failed
from resp import request


def fail(text):
    raise Failed(text)


class Connection(resp.Connection):
    def __init__(self, port, timeout=60):
        super().__init__(("127.0.0.1", port), timeout)

    def call(self, *words):
        """Sends a command, and returns its reply or error as text."""
        try:
            return str(self.ask(*words))
        except resp.ErrorReply as error:
            return str(error)
        except ConnectionError as error:
            return fail(str(error))

    def send_all(self, commands):
        """Sends commands in chunks, so that the server executes one chunk while the next is being sent."""
        chunk, waiting = [], 0
        for command in commands:
            chunk.append(request(*command))
            if len(chunk) == 1000:
                self.socket.sendall(b"".join(chunk))
                self.acknowledged(waiting)
                chunk, waiting = [], len(chunk)
        self.socket.sendall(b"".join(chunk))
        self.acknowledged(waiting + len(chunk))

    def acknowledged(self, count):
        """Reads this many replies: statuses, integers, or strings without line breaks."""
        for _ in range(count):
            line = self.file.readline()
            if line[:1] == b"$":
                self.file.readline()
            elif line[:1] not in (b"+", b":"):
                fail(f"a command was refused: {line[:200]!r}")
