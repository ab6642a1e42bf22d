"""The part that measures search beside Redis with the search module of Redis Stack."""

from dataclasses import replace
from typing import NamedTuple

from corpus import VOCABULARY

from ..servers import OURS, REDIS, new_table, with_log
from . import availability, growth, large_json, text

SERVERS = {
    "aryavarth": replace(with_log(OURS, "everysec"), memory="no limit; files in the page cache"),
    "redis": replace(with_log(REDIS, "everysec"), name="Redis Stack", modules=("search_module", "json_module")),
}
SECTIONS = (*text.SECTIONS, "availability", "json", "indexes", "cluster")
DOCUMENTS, WORDS = 200_000, 100


class Plan(NamedTuple):
    documents: int
    words: int = WORDS
    setups: tuple = tuple(SERVERS.values())
    sections: tuple = SECTIONS
    json_kilobytes: int = large_json.KILOBYTES


def measure(workspace, plan=None):
    plan = plan or Plan(workspace.scaled(DOCUMENTS))
    about = (
        f"{plan.documents:,} hashes, each with a sortable tag, a sortable number, and {plan.words} words of {VOCABULARY:,} (Zipf). "
        "Redis has the search and JSON modules of Redis Stack 7.4."
    )
    table = new_table(workspace, plan.setups, about)
    if set(plan.sections) & set(text.SECTIONS):
        text.measure(workspace, plan, table)
    if "availability" in plan.sections:
        availability.measure(workspace, plan, table)
    if "json" in plan.sections:
        large_json.measure(workspace, plan, table)
    if "indexes" in plan.sections:
        growth.many_indexes(workspace, plan, table)
    if "cluster" in plan.sections:
        for setup in (it for it in plan.setups if it.is_ours):
            growth.one_id_in_a_cluster(workspace, plan, table, setup)
    return table
