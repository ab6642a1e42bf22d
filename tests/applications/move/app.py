"""Starts the Python applications of this folder."""

import importlib


def run(name):
    """Runs the function `main` of a module. The module keeps its own name, by which workers import it."""
    importlib.import_module(name).main()
