#!/usr/bin/env python3
"""Sends random searches and aggregations to aryavarth-server and to a Redis with modules, and compares the replies.

    compare_search.py --module redisearch.so --module rejson.so --first 0 --seeds 40

Each seed has its own index, and changes documents between the requests. A request with different replies is shortened as
long as they differ. Unless search_differences.py has a reason for what remains, it is printed, and the exit code is 1.

Not compared: scores, the order without SORTBY, the order of fields and in lists, the texts of errors, and the number
before the rows of an aggregation, which Redis does not define.

Each seed also changes and queries a suggestion dictionary. There, everything but the order of equal scores is compared.
"""

import argparse
import collections
import contextlib
import itertools
import json
import random
import signal
import sys
import tempfile
from pathlib import Path

from compare import ROOT, Server, quoted
from resp import ErrorReply, value
from search_differences import reason
from search_requests import KEYS, PARAMETERS, Generator, Request, counted

ROUNDS = 50  # of each seed: a write, three searches and an aggregation

# `pages` has the number of rows in each reply of a cursor.
Answer = collections.namedtuple("Answer", "error total rows pages", defaults=(None, None, (), ()))
Case = collections.namedtuple("Case", "definition request ours theirs")


def words_of(request):
    query = "".join(request.query)
    # Dialect 4 of Redis stops early unless it must count.
    words = [request.command, "i", query, *(["WITHCOUNT"] if request.dialect == 4 else [])]
    words += ["LIMIT", 0, KEYS] if request.command == "FT.SEARCH" else []
    parameters = [word for pair in PARAMETERS.items() if f"${pair[0]}" in query for word in pair]
    words += sum(request.options, []) + (counted("PARAMS", parameters) if parameters else [])
    return words + (["DIALECT", request.dialect] if request.dialect > 1 else [])


def pairs(items):
    return dict(zip(items[::2], items[1::2]))


def comparable(content):
    if isinstance(content, list):
        return sorted(map(comparable, content), key=repr)
    if content and content.startswith(('{"', '[{"')):
        # JSON.DEL of Redis moves the last member into the gap. SUMMARIZE may truncate a document.
        with contextlib.suppress(json.JSONDecodeError):
            return json.dumps(json.loads(content), sort_keys=True)
    # The C library shows the sign of a NaN, which depends on the processor.
    return content and content.replace("-nan", "nan")


def fields_of(items):
    return sorted(zip(items[::2], map(comparable, items[1::2])), key=repr)


def page_of(reply, request):
    """The total, and the parts of each row."""
    if isinstance(reply[0], int):
        names = [option[0] for option in request.options]
        size = 1 if request.command == "FT.AGGREGATE" else 2 - ("NOCONTENT" in names) + ("WITHSORTKEYS" in names)
        total, rows = reply[0], [reply[at:at + size] for at in range(1, len(reply), size)]
    else:
        total, rows = pairs(reply)["total_results"], pairs(reply)["results"]
    return total, [[fields_of(part) if isinstance(part, list) else part for part in row] for row in rows]


def ask(server, words):
    server.connection.send(words)
    return value(server.connection.read(), lambda text: text.decode(errors="backslashreplace"))


def answer(server, request, writes=()):
    """Runs a request to its end, and sends `writes` after its first page."""
    names = [option[0] for option in request.options]
    try:
        reply = ask(server, words_of(request))
        replies = [reply if "WITHCURSOR" in names else (reply, 0)]
        for words in writes:
            ask(server, words)
        while cursor := replies[-1][1]:
            replies.append(ask(server, ["FT.CURSOR", "READ", "i", cursor]))
    except ErrorReply as error:
        return Answer(error=str(error))
    totals, pages = zip(*(page_of(page, request) for page, _ in replies))
    rows = sum(pages, [])
    if [name for name in names if name in ("SORTBY", "GROUPBY")][-1:] != ["SORTBY"]:
        rows.sort(key=repr)
    return Answer(None, totals[0] if request.command == "FT.SEARCH" else None, rows, list(map(len, pages)))


def differs(case):
    return case.ours != case.theirs and not (case.ours.error and case.theirs.error)


def shorter(request):
    """Yields simpler variants of a request, without an option, stemming, a run of query pieces, or a pair of brackets."""
    query, options = request.query, request.options
    for at in reversed(range(len(options))):
        # Without its sort, LIMIT would choose any rows.
        if options[at][0] != "VERBATIM" and not (options[at][0] == "SORTBY" and any(it[0] == "LIMIT" for it in options)):
            yield request._replace(options=options[:at] + options[at + 1:])
    if request.command == "FT.SEARCH" and ["VERBATIM"] not in options:
        yield request._replace(options=[["VERBATIM"], *options])
    if query != ["*"]:
        yield request._replace(query=["*"])
    for size in range(len(query) - 1, 0, -1):
        for at in range(len(query) - size + 1):
            before, removed, after = query[:at], query[at:at + size], query[at + size:]
            joins_words = before and after and before[-1][-1] not in " |(-~:" and after[0][0] not in " |)"
            if removed.count("(") == removed.count(")") and not joins_words:
                yield request._replace(query=before + after)
            if removed[0] == "(" and after[:1] == [")"]:
                yield request._replace(query=before + removed[1:] + after[1:])


def shrink(case, run):
    def errors(case):
        return [answer.error and answer.error[:12] for answer in (case.ours, case.theirs)]

    while True:
        candidates = (other for other in map(run, shorter(case.request)) if differs(other) and errors(other) == errors(case))
        # An unknown difference must not turn into a known one.
        if not (found := next((other for other in candidates if reason(case) or not reason(other)), None)):
            return case
        case = found


def cases(servers, seed):
    generator = Generator(seed)
    definition = generator.definition()

    def change(words):
        for server in servers:
            ask(server, words)

    def run(request):
        return Case(definition, request, *(answer(server, request) for server in servers))

    # A tiny buffer forces the indexed documents to be flushed to files.
    ask(servers[0], ["CONFIG", "SET", "search-buffer-size", "16kb" if seed % 2 else "8mb"])
    for words in [["HELLO", generator.protocol], ["FLUSHALL"], definition, *(generator.write() for _ in range(2 * KEYS))]:
        change(words)
    for _ in range(ROUNDS):
        change(generator.write())
        for case in map(run, [generator.search(), generator.search(), generator.search(), generator.aggregation()]):
            # Redis' message shows what it refuses, so shortening adds nothing to a known refusal.
            yield shrink(case, run) if differs(case) and not (case.theirs.error and reason(case)) else case


def cursor_cases(servers):
    """Yields cursors whose documents are deleted, or stop matching the query, after the first page."""
    definition = "FT.CREATE i SCHEMA n NUMERIC SORTABLE t TAG".split()
    documents = [["HSET", f"d{number}", "n", number, "t", "a", "x", number % 3] for number in range(12)]
    for steps in ["LOAD *", "LOAD 1 @n,APPLY @n*2 AS m", "LOAD 2 @n @x,FILTER @x!=1", "LOAD 1 @x,GROUPBY 1 @x REDUCE COUNT 0 AS c"]:
        request = Request("FT.AGGREGATE", ["@t:{a}"], [step.split() for step in f"{steps},WITHCURSOR COUNT 2".split(",")], 1)
        for server in servers:
            for words in [["HELLO", 2], ["FLUSHALL"], definition, *documents]:
                ask(server, words)
        writes = [["DEL", "d5", "d6"], ["HSET", "d8", "t", "b"]]
        yield Case(definition, request, *(answer(server, request, writes) for server in servers))


def excerpt_cases(servers, seed):
    """Yields searches with HIGHLIGHT and SUMMARIZE. Each index is new, because Redis counts deleted documents in a word's rarity."""
    generator = Generator(seed)
    is_hash = generator.source == "HASH"
    fields = "title TEXT body TEXT" if is_hash else "$.title AS title TEXT $.body AS body TEXT"
    definition = f"FT.CREATE i ON {generator.source} SCHEMA {fields}".split()
    setup = [["HELLO", generator.protocol], ["FLUSHALL"], definition]
    for number in range(4):
        # Every document has the words that are searched together, so that they are equally rare.
        document = {"title": generator.prose(), "body": f"{generator.prose()} red green {generator.prose()}"}
        setup.append(["HSET", number, *sum(document.items(), ())] if is_hash else ["JSON.SET", number, "$", json.dumps(document)])
    for server, words in itertools.product(servers, setup):
        ask(server, words)
    for _ in range(ROUNDS):
        request = generator.excerpt_search()
        yield Case(definition, request, *(answer(server, request) for server in servers))


def suggestion_requests(seed):
    draw = random.Random(seed)

    def text(longest):
        return "".join(draw.choices("aaabbcAB éÉß", k=draw.randint(0, longest))).encode()

    for _ in range(2 * ROUNDS):
        added = text(6)
        options = draw.choice([[], ["INCR"]])
        # Redis may revive the payload of a deleted suggestion, so those that can be deleted always get a new one.
        if len(added.decode()) <= 2 or draw.random() < 0.5:
            options += ["PAYLOAD", b"p" + text(3) * draw.choice([1, 2000])]
        yield ["FT.SUGADD", "words", added, draw.choice(["0", "0.1", "1", "2", "37.5"]), *options]
        yield draw.choice([["FT.SUGDEL", "words", text(2)], ["FT.SUGLEN", "words"]])
        # A lower MAX would choose any of the suggestions with equal scores.
        yield ["FT.SUGGET", "words", text(4), "WITHSCORES", "WITHPAYLOADS", "MAX", 1000, *draw.choice([[], ["FUZZY"]])]


def suggestion_answer(server, words):
    reply = ask(server, words)
    if not isinstance(reply, list):
        return reply
    scores = list(map(float, reply[1::3]))
    return scores, sorted(zip(reply[::3], scores, reply[2::3]))


def compare_suggestions(servers, seed, outcomes):
    for words in suggestion_requests(seed):
        ours, theirs = (suggestion_answer(server, words) for server in servers)
        outcomes[words[0]]["equal" if ours == theirs else "UNKNOWN"] += 1
        if ours != theirs:
            print(f"\n--- --first {seed} --seeds 1\n    {words!s:.500}")
            print(f"    aryavarth: {ours!s:.500}\n    redis:     {theirs!s:.500}", flush=True)


def word_list_cases(servers):
    """Yields searches with synonyms, and spell checks with their scores."""
    definition = "FT.CREATE i SCHEMA t TEXT NOSTEM u TEXT NOSTEM".split()
    writes = ["FT.SYNUPDATE i 1 boy child", "FT.SYNUPDATE i 2 child kid", "FT.DICTADD d Wrld help",
              "HSET a t boy,hello u world", "HSET b t child,hello,help", "HSET c u kid,held"]
    for protocol, dialect in itertools.product([2, 3], [1, 2]):
        for server in servers:
            for words in [["HELLO", protocol], ["FLUSHALL"], definition, *map(str.split, writes)]:
                ask(server, words)
        for query, options in itertools.product(["boy", "child", "@u:child", "kid|world", "kid hello", '"boy hello"'], [[], [["VERBATIM"]]]):
            request = Request("FT.SEARCH", [query], options, dialect)
            yield Case(definition, request, *(answer(server, request) for server in servers))
        for query, option in itertools.product(["helo", "@u:helo", "hello -wrld", "chld|hel*"], ["DISTANCE 2", "TERMS INCLUDE d", "TERMS EXCLUDE d"]):
            request = Request("FT.SPELLCHECK", [query], [option.split()], dialect)
            yield Case(definition, request, *(Answer(rows=unordered(ask(server, words_of(request)))) for server in servers))


def unordered(reply):
    return sorted(map(unordered, reply), key=repr) if isinstance(reply, list) else reply


def report(seed, case):
    print(f"\n--- --first {seed} --seeds 1")
    for words in (case.definition, words_of(case.request)):
        print("   ", *(quoted(word if isinstance(word, bytes) else str(word).encode()) for word in words))
    for name, own, other in (("aryavarth:", case.ours, case.theirs), ("redis:    ", case.theirs, case.ours)):
        rows = [row for row in own.rows if row not in other.rows] or own.rows
        print("   ", name, own.error or f"total {own.total}, pages {own.pages}, {rows}"[:500], flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", default=ROOT / "target/debug/aryavarth-server", help="the binary to test")
    parser.add_argument("--redis", default="redis-server")
    parser.add_argument("--module", action="append", default=[], help="a module that Redis loads")
    parser.add_argument("--first", type=int, default=0, metavar="SEED")
    parser.add_argument("--seeds", type=int, default=40, metavar="COUNT")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    modules = [word for module in options.module for word in ("--loadmodule", module)]
    programs = {"aryavarth": [options.server, "--admin-address", "", "--durability", "os"], "redis": [options.redis, "--save", "", *modules]}
    outcomes, servers = collections.defaultdict(collections.Counter), []
    with contextlib.ExitStack() as at_end:
        directory = Path(at_end.enter_context(tempfile.TemporaryDirectory(prefix="compare-")))
        for name, arguments in programs.items():
            servers.append(Server(directory / name, *arguments))
            at_end.callback(servers[-1].stop)
            # On a busy machine, Redis would return a part of the results.
            ask(servers[-1], ["FT.CONFIG", "SET", "TIMEOUT", 0])
        for seed in range(options.first, options.first + options.seeds):
            fixed = [cursor_cases(servers), word_list_cases(servers)] if seed == options.first else []
            for case in itertools.chain(*fixed, cases(servers, seed), excerpt_cases(servers, seed)):
                outcome = (reason(case) or "UNKNOWN") if differs(case) else "both refuse" if case.ours.error else "equal"
                outcomes[case.request.command][outcome] += 1
                if outcome == "UNKNOWN":
                    report(seed, case)
            compare_suggestions(servers, seed, outcomes)
    for command, counts in outcomes.items():
        print(f"\n{command}")
        for outcome, count in counts.most_common():
            print(f"{count:7} {count / sum(counts.values()):6.1%}  {outcome}")
    sys.exit(any(counts["UNKNOWN"] for counts in outcomes.values()))


if __name__ == "__main__":
    main()
