"""RedisVL: semantic cache, router and message history."""
# Packages: agents.txt

from app import URL, embed, same, wait_for
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.extensions.router.schema import DistanceAggregationMethod
from redisvl.query.filter import Tag
from redisvl.utils.vectorize import CustomVectorizer

COMMON = {"vectorizer": CustomVectorizer(lambda text, **_: embed(text)), "redis_url": URL}


def main():
    cache()
    router()
    history()


def cache():
    def connect():
        return SemanticCache("answers", 0.2, filterable_fields=[{"name": "user", "type": "tag"}], **COMMON)

    def answers(prompt, **options):
        return [hit["response"] for hit in second.check(prompt, num_results=5, **options)]

    # The second one compares its schema with that of FT.INFO.
    first, second = connect(), connect()
    key = first.store("what is the capital of France", "Paris", metadata={"model": "m"}, filters={"user": "a@b.org"})
    first.store("what is the capital of France please", "It is Paris", filters={"user": "kim"})
    same(answers("so what is the capital of France"), ["Paris", "It is Paris"], "similar prompt")
    same(answers("what is the capital of France", filter_expression=Tag("user") == "kim"), ["It is Paris"], "filter")
    same(answers("how high can geese fly"), [], "other prompt")
    same(second.check("what is the capital of France")[0]["metadata"], {"model": "m"}, "metadata")
    first.drop(keys=[key])
    same(answers("what is the capital of France"), ["It is Paris"], "after a deletion")
    first.store("how high can geese fly", "9 km", ttl=2)
    same(answers("how high can geese fly"), ["9 km"], "before the deadline")
    wait_for("the entry to expire", lambda: not answers("how high can geese fly"), 10)
    first.clear()
    same(answers("what is the capital of France"), [], "after clearing")


def router():
    routes = [
        Route(name="weather", references=["will it rain today", "will it snow today"], distance_threshold=0.6),
        Route(name="billing", references=["send my invoice today", "refund my payment"], distance_threshold=0.8),
    ]
    router = SemanticRouter("topics", routes, **COMMON)
    same(router("refund my last payment").name, "billing", "route")
    same(router("ducks go south").name, None, "no route")
    for method, want in [
        ("min", [("weather", 0.0), ("billing", 0.75)]),
        ("avg", [("weather", 0.125), ("billing", 0.75)]),
        ("sum", [("weather", 0.25), ("billing", 0.75)]),
    ]:
        found = router.route_many("will it rain today", max_k=2, aggregation_method=DistanceAggregationMethod(method))
        same([(match.name, round(match.distance, 3) + 0) for match in found], want, f"routes by {method}")
    router.add_route_references("weather", ["ducks go south early"])
    same(router("ducks go south").name, "weather", "new reference")
    router.remove_route("billing")
    same(router("refund my last payment").name, None, "removed route")


def history():
    history = SemanticMessageHistory("chat", session_tag="one", distance_threshold=0.5, **COMMON)
    history.store("my dog is called Rex", "nice name")
    history.store("I live in Oslo", "a cold city")
    history.store("my dog is called Bo", "short name", session_tag="two")
    same(history.get_recent(2, as_text=True), ["I live in Oslo", "a cold city"], "recent messages")
    same(history.get_relevant("what is my dog called", as_text=True), ["my dog is called Rex"], "relevant messages")
