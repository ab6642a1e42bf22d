"""Sends steps without interpreting their replies: RESET clears any connection state, and an ECHO marks the end of a step."""

import collections
import re
import select
import socket

from resp import request
from steps import CURSOR, PAYLOAD

MARK = b"the end of a step"
END = request("RESET") + request("ECHO", MARK)
# Like the commands with the flag `blocking`, these may never reply, or never stop.
OPEN_ENDED = {"wait", "waitaof", "changes", "dumpdata", "sync", "psync", "replconf", "monitor"}
MAX_WAITING = 4
# Number of trailing reply bytes that are kept for each step.
MAX_KEPT = 1 << 20


class Client:
    def __init__(self, servers, grammar):
        self.servers, self.grammar = servers, grammar
        self.sockets = {}
        # Connections whose command may still wait. Later steps wake them, or they are closed meanwhile.
        self.waiting = collections.deque()
        self.replacements = {CURSOR: b"0", PAYLOAD: b""}

    def close(self):
        for connection in [*self.sockets.values(), *self.waiting]:
            connection.close()
        self.sockets.clear()
        self.waiting.clear()

    def may_wait(self, words):
        name = self.grammar.name_of(words)
        return name in OPEN_ENDED or "blocking" in self.grammar.commands[name].flags

    def send(self, step):
        node = self.servers.nodes[step.node % len(self.servers.nodes)]
        connection = self.sockets.pop(node, None) or self.servers.wait_for("connection", lambda: connect(node))
        data = b"".join(request(*(self.replacements.get(word, word) for word in words)) for words in step.commands)
        may_wait = any(map(self.may_wait, step.commands))
        try:
            replies = self.exchange(connection, data + END, 0.02 if may_wait else None)
        except OSError:
            # The server may close a connection: after QUIT, or at a limit.
            connection.close()
            return
        if may_wait:
            self.waiting.append(connection)
            if len(self.waiting) > MAX_WAITING:
                self.waiting.popleft().close()
            return
        self.sockets[node] = connection
        if b"WITHCURSOR" in step.commands[-1] and (cursor := re.search(rb":(\d+)\r\n\+RESET", replies[-80:])):
            self.replacements[CURSOR] = cursor[1]
        if step.commands[0][0] == b"DUMP" and (length := re.match(rb"\$(\d+)\r\n", replies)):
            self.replacements[PAYLOAD] = replies[length.end() :][: int(length[1])]

    def exchange(self, connection, data, timeout):
        """Sends data and returns the replies, or None if nothing arrives before the timeout."""
        check, unsent, replies = self.servers.hang_detector("reply"), memoryview(data), b""
        while True:
            readable, writable, _ = select.select([connection], [connection] if unsent else [], [], timeout or 0.1)
            if writable:
                unsent = unsent[connection.send(unsent) :]
            if readable:
                received = connection.recv(MAX_KEPT)
                if not received:
                    raise ConnectionError
                replies = replies[-MAX_KEPT:] + received
                if b"$%d\r\n%s\r\n" % (len(MARK), MARK) in replies[-len(received) - 80 :]:
                    return replies
            if timeout and not readable and not writable:
                return None
            check()


def connect(node):
    connection = socket.create_connection(node.address, 10)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setblocking(False)
    return connection
