"""Minimal clients that expose failures, and a writer that records what they observe."""
import ssl
import time

import resp
from resp import ErrorReply
from support import spawn, until

TIMEOUT = 30


class Closed(OSError):
    """The server has closed a connection. It does so when its leader changes, and when it stops."""


class Connection(resp.Connection):
    def __init__(self, address, login=(), tls=None):
        super().__init__(address, TIMEOUT, login, tls, connect_timeout=3)

    def ask(self, *words):
        try:
            return super().ask(*words)
        except (ConnectionError, ssl.SSLEOFError) as error:
            raise Closed(error) from error


class Client:
    """Follows MOVED, and connects again if the server closes the connection. Failures reach the caller."""

    def __init__(self, find_address, login=(), tls=None):
        self.find_address, self.login, self.tls = find_address, login, tls
        self.connection = None

    def ask(self, *words):
        address, deadline = None, time.monotonic() + TIMEOUT
        while True:
            connection, self.connection = self.connection, None
            try:
                connection = connection or Connection(address or self.find_address(), self.login, self.tls)
                address = None
                reply = connection.ask(*words)
                self.connection = connection
                return reply
            except ErrorReply as error:
                kind, *details = str(error).split()
                # Each client of Redis Cluster also repeats a command after TRYAGAIN.
                if kind not in ("MOVED", "TRYAGAIN") or time.monotonic() > deadline:
                    raise
                if kind == "MOVED":
                    host, port = details[1].split(":")
                    address = host, int(port)
            except Closed:
                if time.monotonic() > deadline:
                    raise
            time.sleep(0.02)


def through_sentinel(address, login=(), tls=None):
    """A function that asks for the address of the leader."""

    def ask():
        # A node names no leader during an election.
        for _ in range(10 * TIMEOUT):
            if leader := Connection(address, login, tls).ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"):
                return leader[0], int(leader[1])
            time.sleep(0.1)
        raise TimeoutError("Sentinel names no leader")

    return ask


class Writer:
    """Continuously writes new keys to a single slot."""

    def __init__(self, tag, client):
        self.tag, self.client = tag, client
        self.acknowledged, self.errors, self.is_stopped = [], [], False
        self.thread = spawn(self.write)

    def key(self, number):
        return f"app:{{{self.tag}}}:{number}"

    def write(self):
        number = 0
        while not self.is_stopped:
            number += 1
            try:
                assert self.client.ask("SET", self.key(number), number) == "OK"
                self.acknowledged.append(number)
                time.sleep(0.02)
            except OSError as error:
                self.errors.append(f"{time.strftime('%T', time.gmtime())} {self.tag}: {error!r}")
                time.sleep(0.2)

    def await_progress(self):
        goal = len(self.acknowledged) + 10
        until(f"the writer {self.tag} makes progress", lambda: len(self.acknowledged) >= goal)

    def stop(self):
        self.is_stopped = True
        self.thread.join()

    def lost_writes(self):
        values = until("the keys can be read", lambda: self.client.ask("MGET", *map(self.key, self.acknowledged)))
        return [number for number, value in zip(self.acknowledged, values, strict=True) if value != str(number)]
