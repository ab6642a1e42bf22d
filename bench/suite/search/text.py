"""An index of texts on a single server: its build, its queries, writes, and a restart."""

import re
import time
from contextlib import ExitStack
from typing import Callable, NamedTuple

from corpus import CREATE, INDEX, Corpus, count_by_category, key, search
from processes import wait_for
from resp import ErrorReply

from .. import machine
from ..connection import Connection, fail
from ..servers import Server
from ..table import Figure
from .cost import cpu_seconds

SECTIONS = ("build", "queries", "writes", "restart")
# Seconds for a build or a start.
TIMEOUT = 1800
VARIANTS, WRITES = 5, 2000


class Query(NamedTuple):
    key: str
    label: str
    # From the vocabulary and the number of a variant to a command.
    command: Callable
    # The part of a reply on which all servers must agree. Their scores differ, and so do their best documents.
    essence: Callable = lambda reply: (reply[0], len(reply))


QUERIES = [
    Query("word", "a common word", lambda words, n: search(words[40 + n])),
    Query("phrase", "a phrase of two common words", lambda words, n: search(f'"{words[10 + n]} {words[20 + n]}"')),
    Query("fuzzy", "a fuzzy word", lambda words, n: search(f"%{words[3000 + n][:-1]}q%")),
    Query("range", "a tag and a range", lambda _, n: search(f"@category:{{c{n}}} @price:[{1000 * n} {1000 * n + 999}]")),
    Query("count", "a count of all documents by their tag", lambda *_: count_by_category("*"), lambda reply: sorted(reply[1:])),
    Query(
        "page",
        "a common word, sorted by the number",
        lambda words, n: search(words[40 + n], "SORTBY", "price", "LIMIT", 20, 10),
        lambda reply: (reply[0], [fields[fields.index("price") + 1] for fields in reply[2::2]]),
    ),
]


def measure(workspace, plan, table):
    corpus = Corpus(plan.words)
    for order in workspace.turns(plan.setups):
        with ExitStack() as stack:
            subjects = []
            for setup in order:
                subjects.append(Subject(stack.enter_context(Server(workspace, setup)), corpus, plan.documents))
                subjects[-1].server.pause()
            for step, *arguments in steps(plan.sections):
                for subject in subjects:
                    with subject.server.turn(step.__name__):
                        for figure, value in step(subject, *arguments):
                            table.add(figure, subject.server.setup, value)
            for subject in subjects[1:]:
                compare("between the servers", subjects[0].answers, subject.answers)


def steps(sections):
    yield (Subject.build,)
    if "queries" in sections:
        yield from ((Subject.query, query) for query in QUERIES)
    if "writes" in sections:
        yield (Subject.write,)
    if {"queries", "writes"} & set(sections):
        yield (Subject.heap_in_use,)
    if "restart" in sections:
        yield (Subject.restart,)


def compare(where, first, second):
    for name, answer in first.items():
        if answer != second[name]:
            fail(f"the answers to `{name}` differ {where}: {answer} and {second[name]}")


class Subject:
    """A server with the documents. Each step yields figures with their values."""

    def __init__(self, server, corpus, documents):
        self.server, self.corpus, self.documents = server, corpus, documents
        self.answers, self.heap_without_index = {}, 0

    def connect(self):
        return Connection(self.server.port, TIMEOUT)

    def commands(self, query):
        # At its timeout, Redis would return a part of the results.
        return [(*query.command(self.corpus.words, n), "TIMEOUT", 0) for n in range(VARIANTS)]

    def answer(self, query):
        with self.connect() as client:
            return [query.essence(client.ask(*command)) for command in self.commands(query)]

    def await_index(self):
        def is_complete():
            try:
                # Redis searches an incomplete index, and that would count as work of the build.
                if not self.server.setup.is_ours:
                    info = client.ask("FT.INFO", INDEX)
                    if int(info[info.index("indexing") + 1]):
                        return False
                return client.ask(*search("*", "LIMIT", 0, 0, "TIMEOUT", 0))
            except ErrorReply as error:
                return False if str(error).startswith("LOADING") else fail(str(error))

        with self.connect() as client:
            [found] = wait_for("the index is complete", is_complete, self.server.process, timeout=TIMEOUT, ignore=())
        if found != self.documents:
            fail(f"the index has {found:,} of {self.documents:,} documents")

    def heap_mb(self):
        return (machine.anonymous_bytes(self.server.process) - self.heap_without_index) / 1e6

    def build(self):
        def create():
            client.ask(*CREATE)
            self.await_index()
            server.await_rest(120)

        server = self.server
        with self.connect() as client:
            client.send_all(("HSET", key(n), *self.corpus.document(n).fields()) for n in range(self.documents))
            server.await_rest(120)
            self.heap_without_index, disk = machine.anonymous_bytes(server.process), machine.disk_bytes(server.directory)
            yield Figure("build", "CPU time to build the index", "s"), cpu_seconds([server.process], create)
            reported = re.search(r"search_used_memory_indexes:(\d+)", client.ask("INFO", "search"))
        yield Figure("heap", "heap of the index", "MB"), self.heap_mb()
        yield Figure("reported", "memory of the index, as `INFO` reports it", "MB"), int(reported[1]) / 1e6
        yield Figure("disk-without", "files without the index", "MB"), disk / 1e6
        yield Figure("disk", "files with the index", "MB"), machine.disk_bytes(server.directory) / 1e6

    def query(self, query):
        # This also warms up.
        self.answers[query.key], commands = self.answer(query), self.commands(query)
        with self.connect() as client:
            seconds = cpu_seconds([self.server.process], lambda: [client.ask(*it) for it in commands], self.server.workspace.seconds)
        yield Figure(query.key, f"CPU time: {query.label}", "ms"), seconds / VARIANTS * 1e3

    def write(self):
        def replace_and_find():
            for number in numbers:
                document, word = self.corpus.document(number, version=1), f"new{number}"
                client.ask("HSET", key(number), *document._replace(text=f"{document.text} {word}").fields())
                if (found := client.ask(*search(word, "NOCONTENT"))) != [1, key(number)]:
                    fail(f"the search after the write of {key(number)} gives {found}")

        numbers = range(0, self.documents, max(self.documents // WRITES, 10))
        with self.connect() as client:
            seconds = cpu_seconds([self.server.process], replace_and_find)
        self.answers["word, after the writes"] = self.answer(QUERIES[0])
        yield Figure("write", "CPU time: a document is replaced, and then searched for", "ms"), seconds / len(numbers) * 1e3

    def heap_in_use(self):
        yield Figure("heap-in-use", "heap of the index after these requests", "MB"), self.heap_mb()

    def restart(self):
        before = {query.key: self.answer(query) for query in QUERIES}
        # Each server has then logged the last write.
        time.sleep(1.5)
        self.server.workspace.kill(self.server.process)
        start = time.monotonic()
        self.server.start(TIMEOUT)
        self.await_index()
        yield Figure("restart", "restart after `kill -9`, until a search finds all documents", "s"), time.monotonic() - start
        compare("before and after the restart", before, {query.key: self.answer(query) for query in QUERIES})
