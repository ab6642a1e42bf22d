"""The workloads of the training. Each does a fixed amount of work, whatever the speed of the machine."""

import random
import struct
from pathlib import Path

import resp
from processes import wait_for

from ..connection import Connection
from ..costs import jobs
from ..costs.commands import pipelines
from ..costs.pipelines import send
from ..costs.rows import Subjects, sections

HERE = Path(__file__).parent
QUEUES = [["node", HERE / "bullmq.js"], ["sidekiq", "--concurrency", "6", "--require", HERE / "sidekiq_jobs.rb"]]
SEED, PAGES = 7, 60_000
RATE_LIMITER = """
local state = cjson.decode(redis.call('GET', KEYS[1]) or '{"tokens":9}')
state.tokens = math.max(0, state.tokens - tonumber(ARGV[1]))
return redis.call('SET', KEYS[1], cjson.encode(state), 'PX', string.format('%d', 200))
"""


def queues(workspace, port, count=2500):
    for program in QUEUES:
        jobs.work_off(workspace, port, program, count)


def few_jobs(workspace, port):
    queues(workspace, port, 600)


def commands(_workspace, port):
    """Runs every row of costs.txt, on small and large values of sizes that are not benchmarked."""
    with Connection(port) as client:
        for section in sections():
            smallest = section.sizes[0]
            for size in (smallest * 3 // 2, smallest * 7, smallest * 60):
                subjects = Subjects(6, size, SEED)
                fill = subjects.fill(section.fills)
                keys = [f"key:{key}{suffix}" for key in range(subjects.keys) for suffix in ("", ":other")]
                for kind, row in section.rows:
                    send(client, fill + pipelines(subjects, row, 8 if kind == "row" else 1))
                    client.ask("DEL", *keys)


def whole_values(_workspace, port):
    """Grows collections in turn, and then runs the commands that costs.txt omits."""
    subjects = Subjects(8, 2000, SEED)
    grow = "SADD s<key> <member> ; ZADD z<key> <i> <member> ; HSET h<key> <member> <text> ; RPUSH l<key> <i> ; PFADD p<key> <text>"
    rows = [
        "SINTER s<key> skey:0 ; SINTERCARD 2 s<key> skey:0 ; SUNIONSTORE result s<key> skey:0 ; SDIFF s<key> skey:0",
        "ZINTERSTORE result 2 z<key> zkey:0 ; ZUNIONSTORE result 2 z<key> zkey:0 ; ZREMRANGEBYSCORE result 0 <i>",
        "COPY z<key> result REPLACE ; ZREMRANGEBYRANK result 0 <i> ; COPY l<key> result REPLACE ; LTRIM result <i> -1",
        "SORT l<key> LIMIT 0 5 ; HGETALL h<key> ; PFMERGE merged p<key> ; PFCOUNT merged p<key> ; SCAN 0 COUNT 200",
    ]
    with Connection(port) as client, Connection(port) as subscriber:
        send(client, pipelines(subjects, grow, 400))
        for row in rows:
            send(client, pipelines(subjects, row, 1))
        subscriber.ask("SUBSCRIBE", "news")
        send(client, pipelines(subjects, "MULTI ; INCR visits ; PUBLISH news <text> ; EXEC", 100))
        script = client.ask("SCRIPT", "LOAD", RATE_LIMITER)
        send(client, pipelines(subjects, f"EVALSHA {script} 1 limit:<i> 1", 200))


def strings(_workspace, port):
    """Writes compressible pages, and overwrites them at random to leave work for compaction."""
    draw = random.Random(SEED)
    numbers = [*range(PAGES), *draw.choices(range(PAGES), k=PAGES)]
    link = b'<li class="entry"><a href="/articles/%x">Read more</a></li>'
    with Connection(port) as client:
        client.send_all((b"SET", b"page:%012d" % n, link % draw.getrandbits(64) * (1 + n % 13)) for n in numbers)


def clients(workspace, port):
    """Sends simple commands on one and on many connections, with and without pipelining."""
    for connections, pipeline, requests in ((1, 1, 600), (30, 1, 8000), (12, 10, 20_000)):
        for command, share in ((f"SET page:__rand_int__ {'moved-to-__rand_int__' * 9}", 1), ("GET page:__rand_int__", 2)):
            options = f"-q -p {port} -c {connections} -P {pipeline} -n {requests * share} -r {PAGES} {command}"
            workspace.output_of(workspace.start_client([workspace.tools.redis_benchmark, *options.split()]))


def search(_workspace, port):
    """Indexes and queries hashes with text and vectors, and JSON documents."""
    draw = random.Random(SEED)
    vocabulary = ["".join(draw.choices("aeioubdglmnrst", k=6)) + draw.choice(["", "s", "ing"]) for _ in range(3000)]

    def words(count):
        return " ".join(vocabulary[int(len(vocabulary) ** draw.random()) - 1] for _ in range(count))

    def vector():
        return struct.pack("<48f", *(draw.gauss(0, 1) for _ in range(48)))

    def documents(numbers):
        for n in numbers:
            vectors = ("graph", vector(), "flat", vector()) if n % 4 == 0 else ()
            yield "HSET", f"book:{n}", "title", words(25), "genre", f"g{n % 12}", "year", n % 300, *vectors
            yield "JSON.SET", f"note:{n % 1000}", "$", f'{{"body":"{words(6)}","stars":{n % 5}}}'

    def queries():
        filtered = f"@genre:{{g{draw.randrange(12)}}} @year:[{draw.randrange(200)} 250]"
        for query in (words(1), words(2), f'"{words(2)}"', f"{words(1)}|{words(1)}", f"{words(1)[:3]}*", f"%{words(1)}%", filtered):
            yield "FT.SEARCH", "books", query
        yield "FT.SEARCH", "books", words(1), "SORTBY", "year"
        yield "FT.SEARCH", "notes", f"{words(1)} @stars:[2 4]"
        yield "FT.AGGREGATE", "books", draw.choice(["*", words(1)]), *"GROUPBY 1 @genre REDUCE COUNT 0".split()
        for query in ("*=>[KNN 8 @graph $v]", "*=>[KNN 8 @flat $v]", f"({filtered})=>[KNN 8 @graph $v]"):
            yield "FT.SEARCH", "books", query, "PARAMS", 2, "v", vector()

    shape = "6 TYPE FLOAT32 DIM 48 DISTANCE_METRIC"
    fields = f"title TEXT genre TAG SORTABLE year NUMERIC SORTABLE graph VECTOR HNSW {shape} COSINE flat VECTOR FLAT {shape} L2"
    with Connection(port) as client:
        client.send_all(documents(range(3000)))
        client.ask(*f"FT.CREATE books PREFIX 1 book: SCHEMA {fields}".split())
        client.ask(*"FT.CREATE notes ON JSON PREFIX 1 note: SCHEMA $.body AS body TEXT $.stars AS stars NUMERIC".split())
        client.send_all(documents(range(2500, 6000)))
        for index in ("books", "notes"):
            wait_for("the index is built", lambda: client.ask("FT.SEARCH", index, "*", "LIMIT", 0, 0))
        for _ in range(60):
            client.send_all(documents([draw.randrange(6000)]))
            for query in queries():
                client.send((*query, "DIALECT", 2))
                resp.value(client.read(), bytes)
