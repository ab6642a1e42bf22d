"""Sends a command to the server of a URL."""

from urllib.parse import unquote, urlsplit

from resp import Connection


def ask(url, *words, timeout=10):
    """Returns the reply: a string, a number, a list or None. An error reply is an `OSError`."""
    address = urlsplit(url)
    login = [unquote(part) for part in (address.username, address.password) if part and address.password]
    with Connection((address.hostname, address.port or 6379), timeout, login) as connection:
        return connection.ask(*words)
