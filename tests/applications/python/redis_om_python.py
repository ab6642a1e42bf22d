"""Redis OM for Python: models in hashes and JSON, with queries, vectors and migrations."""

import os
import struct

from app import DIMENSIONS, URL, embed, same

# Redis OM reads it when a model is defined.
os.environ["REDIS_OM_URL"] = URL

from redis_om import (
    EmbeddedJsonModel,
    Field,
    HashModel,
    JsonModel,
    KNNExpression,
    Migrator,
    NotFoundError,
    VectorFieldOptions,
)

VECTOR = VectorFieldOptions.flat(
    type=VectorFieldOptions.TYPE.FLOAT32, dimension=DIMENSIONS, distance_metric=VectorFieldOptions.DISTANCE_METRIC.COSINE
)


class Customer(HashModel, index=True):
    name: str = Field(index=True)
    email: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    bio: str = Field(index=True, full_text_search=True)


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)


class Shop(JsonModel, index=True):
    name: str = Field(index=True)
    address: Address
    goods: list[str] = Field(index=True)
    rating: float = Field(index=True, sortable=True)
    vector: list[float] = Field(index=True, vector_options=VECTOR)
    distance: float | None = Field(None, index=False)


def main():
    # The second run finds that the indexes are current.
    for _ in range(2):
        Migrator().run()
    hashes()
    documents()


def names(models):
    return [model.name for model in models]


def hashes():
    def find(*conditions):
        return names(Customer.find(*conditions).sort_by("age").all())

    kim = Customer(name="Kim", email="kim@example.org", age=31, bio="enjoys running").save()
    Customer(name="Lee Ann", email="lee-ann@example.org", age=45, bio="runs a bakery").save()
    Customer(name="Max", email="max@example.org", age=19, bio="studies law").save()
    same(Customer.get(kim.pk).email, kim.email, "by key")
    same(find(Customer.email == "lee-ann@example.org"), ["Lee Ann"], "tag with signs")
    same(find((Customer.age > 19) & (Customer.age <= 45)), ["Kim", "Lee Ann"], "range")
    same(find((Customer.name == "Max") | (Customer.name == "Lee Ann")), ["Max", "Lee Ann"], "or")
    same(find(~(Customer.name == "Kim")), ["Max", "Lee Ann"], "not")
    same(find(Customer.bio % "run"), ["Kim", "Lee Ann"], "stems")
    same(names(Customer.find().sort_by("-age").page(1, 2)), ["Kim", "Max"], "page")
    kim.update(age=50)
    same(Customer.find(Customer.age > 40).count(), 2, "count after an update")
    Customer.find(Customer.age > 40).delete()
    same(find(), ["Max"], "after a deletion")
    try:
        Customer.get(kim.pk)
    except NotFoundError:
        return
    raise AssertionError("a deleted customer was found")


def documents():
    def find(*conditions):
        return names(Shop.find(*conditions).sort_by("rating").all())

    for name, city, goods, rating in [
        ("Crumb", "New York", ["bread", "cake"], 4.5),
        ("Bean", "New York", ["coffee", "cake"], 3.5),
        ("Leaf", "Oslo", ["tea"], 4.0),
    ]:
        Shop(name=name, address=Address(city=city), goods=goods, rating=rating, vector=embed(" ".join(goods))).save()
    same(find(Shop.address.city == "New York"), ["Bean", "Crumb"], "embedded model")
    same(find(Shop.goods << ["tea", "bread"]), ["Leaf", "Crumb"], "lists")
    same(find(Shop.goods << ["cake"], Shop.rating >= 4), ["Crumb"], "two conditions")
    wanted = struct.pack(f"<{DIMENSIONS}f", *embed("coffee cake"))
    nearest = KNNExpression(k=2, vector_field=Shop.vector, score_field=Shop.distance, reference_vector=wanted)
    same([(shop.name, round(shop.distance, 3) + 0) for shop in Shop.find(knn=nearest).all()], [("Bean", 0), ("Crumb", 0.5)])
    Shop.find(Shop.name == "Leaf").first().update(address__city="New York")
    same(find(Shop.address.city == "New York"), ["Bean", "Leaf", "Crumb"], "after an update")
