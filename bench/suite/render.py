"""Writes the stored results into the pages, between `<!-- NAME -->` and `<!-- /NAME -->`."""

import re
import textwrap

from . import bars, chart
from .connection import fail
from .figures import amount, factor, names, ratio, spread

PAGE, README, PLOT = "docs/benchmarks.md", "README.md", "docs/images/benchmarks.svg"
PICTURE = "docs/images/opening.svg"
# The rows of the part `opening` in the picture, with their titles.
PICTURED = {
    "memory": "Memory",
    "get-zipf": "Speed in that memory",
    "failover-stalled": "Writes lost in a failover",
    "power-defaults": "Writes lost in a power cut",
    "restart": "Restart",
    "set-1": "Where we lose most",
    "bullmq": "BullMQ",
    "sidekiq": "Sidekiq",
}
# The rows of the part `opening` that README.md names if Aryavarth is slower in them.
SPEEDS = {
    "bullmq": "BullMQ jobs",
    "sidekiq": "Sidekiq jobs",
    "get-uniform": "random reads in that smaller memory",
    "set-1": "a single client's writes, which only Aryavarth syncs by default",
}
# The parts in the plot, and their headings there.
PLOTTED = {
    "defaults": "Default settings: only Aryavarth syncs",
    "synced": "All servers sync every write",
    "types": "Data types, 50 clients, pipelines of 16: none syncs each write",
    "memory": "Memory and restart",
    "cluster": "Three nodes versus etcd: all sync on a majority",
    "embedded": "Embedded library: only the “synced” rows sync",
}


def grid(header, rows, left):
    """Formats a Markdown table whose first `left` columns are left-aligned."""
    rule = "|" + "---|" * left + "--:|" * (len(header) - left)
    return "\n".join(["| " + " | ".join(header) + " |", rule, *("| " + " | ".join(row) + " |" for row in rows)])


def paragraph(text):
    return textwrap.fill(text, 140, break_on_hyphens=False, break_long_words=False)


def ratio_cell(found):
    if not found:
        return "–"
    text = "≈ " * (not found.is_certain) + factor(found.value).replace("<", "&lt;")
    return f"**{text}**" if round(found.value, 2) < 1 else text


def origin(part):
    run, machine = part["run"], part["run"]["machine"]
    cpu = machine["cpu"].replace(" Processor", "")
    busy = f" **Other work used {machine['busy_percent']} % of the CPUs.**" * (machine["busy_percent"] > 10)
    return (
        f"Commit `{run['commit']}`, {run['build']} build, {run['date']}, medians of {run['runs']} runs. {machine['cores']} cores of {cpu}, "
        f"{machine['memory_gb']} GB, {machine['file_system']} with {machine['syncs_per_second']:,} syncs per second.{busy}"
    )


def figures(part, compared=(None,)):
    """Formats the results with a ratio for each peer in `compared`, where `None` stands for the row's best peer."""
    everyone = [it["name"] for it in part["contestants"]]
    peers = names(part, ours=False)
    ours = names(part, ours=True) if peers else []
    ratios = [(name, peer) for name in ours for peer in compared]
    titles = [f"ratio to {peer}" if peer else "ratio" + name.removeprefix("Aryavarth") for name, peer in ratios]

    def cell(row, name):
        return f"{amount(row, name)} ±{spread(row, name):.0f}%".replace(" ", "\u00a0", 1) if name in row["runs"] else "–"

    rows = [
        [row["label"], *(cell(row, name) for name in everyone), *(ratio_cell(ratio(part, row, *it)) for it in ratios)]
        for row in part["rows"].values()
    ]
    return grid(["", *everyone, *titles], rows, 1)


def table(part):
    # Beside a peer without a memory limit, the best peer would hide the comparison under the same limit.
    compared = names(part, ours=False) if part["run"]["part"] == "limited" else [None]
    settings = {}
    for it in part["contestants"]:
        settings.setdefault((it["durability"], it["memory"]), []).append(it["name"])
    legend = grid(["", "durability", "memory"], [["; ".join(who), *setting] for setting, who in settings.items()], 3)
    versions = ", ".join(part["versions"]) + ". " if part["versions"] else ""
    return "\n\n".join([figures(part, compared), legend, paragraph(f"{part['setup']} {versions}{origin(part)}")])


def swap(part):
    """Returns the summary for readers who are replacing a Redis that has default settings."""

    def times(name):
        many, one = (factor(ratio(part, part["rows"][key], name, "Redis 8.8").value) for key in ("set-50", "set-1"))
        return f"{many} times the write throughput of a default Redis with 50 clients, and {one} times with one client"

    return paragraph(f"**With default settings, Aryavarth reaches {times('Aryavarth')}.** With `everysec`, it reaches {times('Aryavarth, everysec')}.")


def opening(part):
    """Returns the first block of README.md: the picture, and one sentence each on durability, memory and speed."""
    rows = part["rows"]
    ours = names(part, ours=True)[0]
    peer = names(part, ours=False)[0]

    def both(key):
        return f"{amount(rows[key], ours)} instead of {amount(rows[key], peer)}"

    ratios = {what: ratio(part, rows[key], ours) for key, what in SPEEDS.items()}
    slower = [f"{it.value:.0%} for {what}" for what, it in ratios.items() if it and round(it.value, 2) < 1]
    listed = ", and ".join(filter(None, [", ".join(slower[:-1]), *slower[-1:]]))
    best = f"the faster of {' and '.join(names(part, ours=False))}"
    sentences = [
        f"In a simulated power cut with default settings, {ours} lost {amount(rows['power-defaults'], ours)} and {peer} lost "
        f"{amount(rows['power-defaults'], peer)} (or {amount(rows['power-always'], peer)} when set to sync each one).",
        f"{ours} held the same sessions in {both('memory')} of memory, and restarted in {both('restart')}.",
        f"It loses on throughput: compared with {best}, it reached {listed}." if slower else f"Its throughput matched {best}.",
    ]
    picture = f"![Bar charts that compare memory, speed, lost writes and restart time]({PICTURE})"
    return "\n\n".join([picture, paragraph(" ".join(sentences)), f"See [the full table and how it was measured]({PAGE}#gains-and-losses)."])


def replaced(path, text, name, content):
    block = re.compile(rf"<!-- {name} -->\n.*?<!-- /{name} -->", re.DOTALL)
    if not block.search(text):
        fail(f"{path} lacks the lines <!-- {name} --> and <!-- /{name} -->")
    return block.sub(lambda _: f"<!-- {name} -->\n\n{content}\n\n<!-- /{name} -->", text)


def files(root, results):
    """Yields each path with the text that it should have. A block without results stays unchanged."""
    page = (root / PAGE).read_text()
    for name, part in results.items():
        page = replaced(PAGE, page, name, f"{swap(part)}\n\n{table(part)}" if name == "defaults" else table(part))
    if groups := [(heading, results[name]) for name, heading in PLOTTED.items() if name in results]:
        yield root / PLOT, chart.draw(groups)
        page = replaced(PAGE, page, "plot", "![The ratio to the best peer in each row of the tables below](images/benchmarks.svg)")
    yield root / PAGE, page
    if part := results.get("opening"):
        yield root / PICTURE, bars.draw(part, PICTURED)
        yield root / README, replaced(README, (root / README).read_text(), "opening", opening(part))
