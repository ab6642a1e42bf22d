"""The parts of costs.py, and how they print their tables."""

import statistics


def print_header(name, *figures):
    print_row(name, *figures)
    print("|---|" + "--:|" * len(figures))


def print_row(*cells):
    print("| " + " | ".join(map(shown, cells)) + " |", flush=True)


def shown(cell):
    if isinstance(cell, float):
        return f"{cell:,.0f}" if cell >= 100 or cell.is_integer() else f"{cell:.2f}"
    return "" if cell is None else str(cell)


def medians(runs):
    """Of each figure. A run is a tuple of figures."""
    return [float(statistics.median(figure)) for figure in zip(*runs)]
