"""Scenarios of a replicated server and of a sharded cluster."""

import re

from documents import documents_of_all_shards
from keys import create, folder, preview
from playwright.sync_api import expect
from prompt import enter
from servers import wait_for


def event(tab, pattern):
    return tab.rows("Events").filter(has_text=re.compile(pattern)).first


def store(node, writes):
    """An election on a loaded machine can refuse a write."""
    wait_for("the keys are stored", lambda: node.pipeline(writes))


def keys_of_all_shards(tab, nodes, writer):
    """The tree, the deletion, the streams, the prompt and a search, from a node that does not lead all keys."""
    writes = [("SET", f"old:{number}", "") for number in range(300)]
    writes += [("DEL", f"jobs:{number}") for number in range(10)]
    writes += [("XGROUP", "CREATE", f"jobs:{number}", "workers", 0, "MKSTREAM") for number in range(10)]
    store(writer, writes)
    tab.open("Keys")
    tab.page.get_by_label("View").select_option("tree")
    expect(folder(tab, "old:")).to_contain_text("300 keys")
    preview(tab, "old:", "300 keys found.")
    tab.click("Delete 300 keys")
    tab.shows("300 keys deleted.")
    tab.click("Close")
    assert not any(node.run("KEYS", "old:*") for node in nodes)
    tab.open("Prompt")
    for number in range(10):
        enter(tab, f"XADD jobs:{number} 1-{number + 1} a b", f"1-{number + 1}")
    tab.open("Streams")
    expect(tab.rows("Streams").filter(has_text="workers100")).to_have_count(10)
    documents_of_all_shards(tab, writer)
    tab.open("Backups")
    expect(tab.main.get_by_role("status")).to_have_text("backed up")


def charts_of_all_nodes(tab, other):
    """The load of another node appears in the sum, and in the line of that node."""
    tab.open("Overview")
    throughput, number = tab.page.get_by_role("slider", name="Throughput"), other.number()

    def await_rate(line):
        def is_shown():
            other.pipeline([("PING",)] * 500)
            return re.search(rf"{line} (\d{{3}}|[\d.]+k)/s", throughput.get_attribute("aria-valuetext") or "")

        wait_for(f"the chart shows the load as {line}", is_shown)

    await_rate("commands")
    tab.page.get_by_role("combobox", name="Nodes").select_option("side by side")
    await_rate(f"node {number}")
    tab.look("side-by-side")


def sharded_cluster(tab, nodes):
    expect(tab.rows("Nodes")).to_have_count(3)
    tab.log_in()
    # The first node forwards these to all shards. The console uses the second, which would answer MOVED.
    nodes[0].run("CONFIG", "SET", "routing", "forward")
    store(nodes[0], [("SET", f"k{number}", number) for number in range(30)])
    assert nodes[1].run("DBSIZE") < 30

    def are_found():
        """An election on a loaded machine can end a search with an error."""
        tab.search("", re.compile(r"keys? found"))
        return tab.rows("Keys").filter(has_text="string").count() == 30

    wait_for("the keys of all shards are found", are_found)
    own = set(nodes[1].run("KEYS", "*"))
    remote = next(key for key in (f"k{number}" for number in range(30)) if key.encode() not in own)
    tab.rows("Keys").get_by_role("link", name=remote, exact=True).click()
    tab.click("Edit")
    tab.fill(Value="changed")
    tab.submit("Save")
    assert nodes[0].run("GET", remote) == b"changed"
    keys_of_all_shards(tab, nodes, nodes[0])
    nodes[0].run("CLUSTER", "REBALANCE")
    change = nodes[0].logged("administrative command")[-1]
    assert (change["command"], change["user"], change["outcome"]) == ("cluster|rebalance", "default", "ok"), change
    tab.open("Prompt")
    enter(tab, "DBSIZE", "Only the shards that this node leads.")
    charts_of_all_nodes(tab, nodes[2])
    number = nodes[2].number()
    nodes[2].stop()
    expect(tab.main.get_by_role("status")).to_have_text("at risk")
    expect(tab.rows("Nodes").filter(has_text="unreachable")).to_have_count(1)
    tab.page.get_by_text("6 shards and the meta group").click()
    expect(tab.rows("Shards").filter(has_text="2 of 3")).to_have_count(7)
    tab.shows(f"Node {number} is unreachable. Its newest measurements are missing.")
    tab.look("cluster")
    tab.open("Events")
    expect(event(tab, rf"node {number} \(.*\) unreachable")).to_contain_text(re.compile(r"nodes \d, \d$"))
    expect(event(tab, r"node \d elected leader of shard")).to_be_visible()
    expect(event(tab, r"move done: node \d has a copy of")).to_be_visible()
    nodes[2].start()
    expect(event(tab, rf"node {number} \(.*\) is back")).to_be_visible()
    expect(tab.rows("Events").filter(has_text=f"node {number} started")).to_have_count(2)
    tab.look("events")
    tab.page.get_by_label("Show").select_option("problems")
    expect(event(tab, "elected")).to_have_count(0)


def follower_of_replicated_server(tab, nodes):
    tab.shows("Replicated server")
    expect(tab.rows("Nodes").filter(has_text="leader")).to_have_count(1)
    expect(tab.rows("Nodes").filter(has_text="follower")).to_have_count(2)
    expect(tab.main).not_to_contain_text(re.compile("shard|meta", re.IGNORECASE))
    tab.log_in()
    create(tab, "passed on", "string", {"Value": "to the leader"})
    assert nodes[0].run("GET", "passed on") == b"to the leader"
    tab.search("", "1 key found.")
    leader = next(node for node in nodes if node.run("ROLE")[0] == b"master")
    keys_of_all_shards(tab, nodes, leader)
    charts_of_all_nodes(tab, leader)
    tab.open("Events")
    number = leader.number()
    leader.stop()
    expect(event(tab, rf"node [^{number}] elected leader of the data")).to_be_visible()
    expect(tab.main).not_to_contain_text(re.compile("shard|meta", re.IGNORECASE))
    tab.shows(f"Node {number} is unreachable. Its newest events are missing.")
