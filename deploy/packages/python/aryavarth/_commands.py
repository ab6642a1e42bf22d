"""The installed commands, which replace the Python process with the programs of this package."""

import os
import sys

from . import CLI_PATH, SERVER_PATH


def cli() -> None:
    os.execv(CLI_PATH, [str(CLI_PATH), *sys.argv[1:]])


def server() -> None:
    os.execv(SERVER_PATH, [str(SERVER_PATH), *sys.argv[1:]])
