"""The pytest plugin, which is active as soon as this package is installed."""

from collections.abc import Iterator

import pytest

from . import Server, start


@pytest.fixture
def aryavarth_server() -> Iterator[Server]:
    """A new temporary server for each test. Connect any Redis client to its `url`."""
    with start() as server:
        yield server
