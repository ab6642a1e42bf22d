"""Sends a command to a server, with the parts of the protocol that the harness needs."""

import socket
from urllib.parse import unquote, urlsplit


class ErrorReply(Exception):
    """The server answered with an error."""


def ask(url, *words, timeout=10):
    """Returns the reply: a string, a number, a list or None."""
    address = urlsplit(url)
    with socket.create_connection((address.hostname, address.port or 6379), timeout) as connection:
        replies = connection.makefile("rb")
        if address.password:
            user = [unquote(address.username)] if address.username else []
            send(connection, "AUTH", *user, unquote(address.password))
            receive(replies)
        send(connection, *words)
        return receive(replies)


def send(connection, *words):
    parts = [f"${len(word.encode())}\r\n{word}\r\n" for word in words]
    connection.sendall(f"*{len(words)}\r\n{''.join(parts)}".encode())


def receive(replies):
    line = replies.readline().decode().rstrip("\r\n")
    if not line:
        raise ConnectionError("the server closed the connection")
    kind, text = line[0], line[1:]
    if kind == "-":
        raise ErrorReply(text)
    if kind == ":":
        return int(text)
    if kind == "$":
        return None if text == "-1" else replies.read(int(text) + 2)[:-2].decode()
    if kind == "*":
        return None if text == "-1" else [receive(replies) for _ in range(int(text))]
    return text
