"""RedisVL: indexes over hashes and JSON, with filters, vectors, text and bulk changes."""
# Packages: agents.txt

import itertools

from app import DIMENSIONS, URL, embed, same, wait_for
from redis import Redis
from redisvl.index import SearchIndex
from redisvl.query import AggregateHybridQuery, CountQuery, FilterQuery, TextQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.redis.utils import array_to_buffer

BERLIN, PARIS = "13.405,52.52", "2.352,48.857"
PRODUCTS = [
    ("boots", "warm leather boots for hiking", "out-door", 120, BERLIN),
    ("tent", "light tent for hiking and camping", "out-door", 300, PARIS),
    ("stove", "small gas stove for camping", "out-door", 45, BERLIN),
    ("pan", "heavy iron pan", "home & kitchen", 30, PARIS),
    ("kettle", "small electric kettle", "home & kitchen", 25, BERLIN),
]


def main():
    # RedisVL chooses RESP2 for its own connections.
    client = Redis.from_url(URL, protocol=2)
    for storage, algorithm in itertools.product(("hash", "json"), ("flat", "hnsw")):
        print(storage, algorithm)
        index = create(client, storage, algorithm)
        filters(index)
        vectors(index)
        texts(index)
        changes(index)
        index.delete(drop=True)
        same((index.exists(), client.exists("product:boots")), (False, 0), "after deleting the index")


def create(client, storage, algorithm):
    vector = {"dims": DIMENSIONS, "algorithm": algorithm, "distance_metric": "cosine", "datatype": "float32"}
    fields = [
        {"name": "name", "type": "tag"},
        {"name": "text", "type": "text"},
        {"name": "kind", "type": "tag"},
        {"name": "price", "type": "numeric", "attrs": {"sortable": True}},
        {"name": "place", "type": "geo"},
        {"name": "vector", "type": "vector", "attrs": vector},
    ]
    schema = {"index": {"name": "products", "prefix": "product", "storage_type": storage}, "fields": fields}
    index = SearchIndex.from_dict(schema, redis_client=client)
    index.create()
    rows = [dict(zip(("name", "text", "kind", "price", "place"), product)) for product in PRODUCTS]
    for row in rows:
        row["vector"] = embed(row["text"]) if storage == "json" else array_to_buffer(embed(row["text"]), "float32")
    index.load(rows, id_field="name")
    same((index.listall(), int(index.info()["num_docs"])), (["products"], 5), "indexes and documents")
    found = SearchIndex.from_existing("products", redis_client=client).schema
    same(found.field_names, index.schema.field_names, "fields from FT.INFO")
    same(found.fields["vector"].attrs, index.schema.fields["vector"].attrs, "vector field from FT.INFO")
    return index


def names(rows):
    return [row["name"] for row in rows]


def filters(index):
    for condition, want in [
        (Tag("kind") == "home & kitchen", ["kettle", "pan"]),
        (Tag("kind") != "out-door", ["kettle", "pan"]),
        (Tag("name") == ["tent", "pan"], ["pan", "tent"]),
        ((Num("price") > 30) & (Num("price") <= 120), ["stove", "boots"]),
        ((Num("price") < 30) | (Text("text") == "leather boots"), ["kettle", "boots"]),
        (Text("text") % "camp*", ["stove", "tent"]),
        (Text("text") % "%ketle%", ["kettle"]),
        (Geo("place") == GeoRadius(2.3, 48.8, 20, "km"), ["pan", "tent"]),
    ]:
        same(names(index.query(FilterQuery(condition, ["name"], sort_by="price"))), want, str(condition))
        same(index.query(CountQuery(condition)), len(want), f"count of {condition}")
    pages = index.paginate(FilterQuery(Num("price") > 0, ["name"], sort_by="price"), page_size=2)
    same([names(page) for page in pages], [["kettle", "pan"], ["stove", "boots"], ["tent"]], "pages")


def vectors(index):
    wanted = embed("small gas stove")
    rows = index.query(VectorQuery(wanted, "vector", ["name"], num_results=2))
    same(names(rows), ["stove", "kettle"], "nearest")
    # The texts share 3 of 3 and 5 words, and 1 of 3 and 3.
    same([round(float(row["vector_distance"]), 3) for row in rows], [0.225, 0.667], "distances")
    cheap = VectorQuery(wanted, "vector", ["name"], Num("price") < 40, num_results=5)
    same(names(index.query(cheap)), ["kettle", "pan"], "nearest with a filter")
    near = VectorRangeQuery(wanted, "vector", ["name"], distance_threshold=0.7)
    same(names(index.query(near)), ["stove", "kettle"], "in range")
    near.set_filter(Tag("kind") == "out-door")
    same([names(rows) for rows in index.batch_query([near, cheap])], [["stove"], ["kettle", "pan"]], "batch")


def texts(index):
    # The default list of stop words would need NLTK.
    options = {"stopwords": None, "return_fields": ["name"]}
    found = names(index.query(TextQuery("hike camp", "text", **options)))
    same((found[0], sorted(found[1:])), ("tent", ["boots", "stove"]), "stems, ranked")
    for alpha, best in [(1.0, "kettle"), (0.1, "boots")]:
        query = AggregateHybridQuery("leather boots", "text", embed("electric kettle"), "vector", alpha=alpha, **options)
        same(names(index.query(query))[0], best, f"hybrid query with alpha {alpha}")


def changes(index):
    index.update_by_filter(Tag("kind") == "home & kitchen", {"price": 999}, batch_size=1)
    same(index.query(CountQuery(Num("price") == 999)), 2, "after a bulk update")
    index.drop_by_filter(Num("price") == 999, batch_size=1)
    index.expire_keys("product:tent", 1)
    left = FilterQuery(Num("price") > 0, ["name"], sort_by="price")
    wait_for("the tent to expire", lambda: names(index.query(left)) == ["stove", "boots"], 10)
