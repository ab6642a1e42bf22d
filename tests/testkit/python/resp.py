"""The client of the Redis protocol for all tests and benchmarks in Python. It needs no package, and retries nothing."""

import socket


class ErrorReply(OSError):
    """The server answered with an error."""


def request(*words):
    """Encodes a command. Arguments that are not bytes are converted with `str`."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%s\r\n" % (len(word), word) for word in words])


def value(reply, string=bytes.decode):
    """A reply of `Connection.read` as a string, a number, a list or None. Raises `ErrorReply`."""
    kind, content = reply
    if kind == "-":
        raise ErrorReply(content.decode(errors="replace"))
    if content is None or kind == "_":
        return None
    if isinstance(content, tuple):
        return [value(element, string) for element in content]
    return int(content) if kind == ":" else string(content)


class Connection:
    def __init__(self, address, timeout, login=(), tls=None, connect_timeout=None):
        """`address` is a host and a port, `login` the arguments of AUTH, and `tls` an `ssl.SSLContext`."""
        self.socket = socket.create_connection(address, connect_timeout or timeout)
        self.socket.settimeout(timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=address[0])
        self.file = self.socket.makefile("rb")
        if login:
            self.ask("AUTH", *login)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.file.close()
        self.socket.close()

    def send(self, *commands):
        self.socket.sendall(b"".join(request(*words) for words in commands))

    def read(self):
        """The next reply: its first character, and its bytes, a tuple of replies, or None."""
        line = self.file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        kind, rest = chr(line[0]), line[1:-2]
        if kind in "+-:,#(_":
            return kind, rest
        size = int(rest)
        if size < 0:
            return kind, None
        if kind not in "$=":
            return kind, tuple(self.read() for _ in range(size * 2 if kind == "%" else size))
        string = self.file.read(size + 2)
        if len(string) < size + 2:
            raise ConnectionError("the server closed the connection")
        return kind, string[:-2]

    def ask(self, *words):
        """Sends a command, and returns the `value` of its reply."""
        self.send(words)
        return value(self.read())

    def info(self):
        return dict(line.split(":", 1) for line in self.ask("INFO").splitlines() if ":" in line)
