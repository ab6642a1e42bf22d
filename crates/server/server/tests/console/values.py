"""Scenarios of what is inside a key: JSON, the search among elements, consumer groups."""

import json

from playwright.sync_api import expect

DOCUMENT = '{"id":12345678901234567890, "2":1.10,"1":[1e400,{ },[]],"id":"a\\"},\\u00fc <b>ü"}'
FORMATTED = """{
  "id": 12345678901234567890,
  "2": 1.10,
  "1": [
    1e400,
    {},
    []
  ],
  "id": "a\\"},\\u00fc <b>ü"
}"""


def shows_exactly(element, text):
    """Unlike a check of text by playwright, this one compares white space."""
    expect(element).to_have_js_property("textContent", text)


def formatted_json(tab, server):
    long = [{"number": number, "text": "é" * 20} for number in range(3000)]
    server.pipeline([("SET", "document", DOCUMENT), ("HSET", "profiles", "ann", DOCUMENT), ("SET", "broken", DOCUMENT[:-1]),
                     ("SET", "catalog", json.dumps(long, ensure_ascii=False))])
    tab.log_in()
    value = tab.main.locator("pre")
    tab.open_key("document")
    shows_exactly(value, FORMATTED)
    tab.look("json")
    tab.click("Edit")
    tab.submit("Save")
    assert server.run("GET", "document") == DOCUMENT.encode()
    tab.click("Format JSON")
    shows_exactly(value, DOCUMENT)
    tab.open_key("broken")
    shows_exactly(value, DOCUMENT[:-1])
    tab.open_key("catalog")
    shows_exactly(value, json.dumps(long, ensure_ascii=False, indent=2))
    tab.open_key("profiles")
    tab.rows("Elements").locator("summary").click()
    shows_exactly(value, FORMATTED)
    tab.look("json-field")


def search_among_elements(tab, server):
    names = [f"name-{number}" for number in range(3000)] + ["grüße"]
    server.pipeline([
        ("HSET", "big-hash", *(word for name in names for word in (name, 1))), ("SADD", "big-set", *names),
        ("ZADD", "big-zset", *(word for name in names for word in (1, name))), ("RPUSH", "big-list", *names),
        *(("XADD", "big-stream", "*", "name", name) for name in names),
    ])
    tab.log_in()

    def find(text, result):
        tab.page.get_by_role("searchbox").fill(text)
        tab.page.get_by_role("searchbox").press("Enter")
        expect(tab.main.get_by_role("status")).to_contain_text(result)

    for kind, noun in (("list", "item"), ("stream", "message"), ("set", "member"), ("zset", "member"), ("hash", "field")):
        tab.open_key(f"big-{kind}")
        find("üß", f"1 {noun} found.")
        expect(tab.rows("Elements")).to_contain_text("grüße")
        find("name-299", f"11 {noun}s found.")
    find("name-?", "10 fields found.")
    tab.look("field-search")
    tab.click("Delete name-7")
    tab.submit("Delete")
    tab.shows("9 fields found.")
    find("name", "so far")
    pages = set()
    while True:
        pages |= set(shown := tab.rows("Elements").locator("td:first-child").all_inner_texts())
        if not tab.page.get_by_role("button", name="Next page").count():
            break
        tab.click("Next page")
        expect(tab.main.get_by_text(shown[0], exact=True)).to_have_count(0)
    assert len(pages) == 2999, len(pages)


def consumer_groups(tab, server):
    server.pipeline([
        *(("XADD", "orders", f"{number}-0", "order", json.dumps({"id": number})) for number in range(1, 301)),
        ("XGROUP", "CREATE", "orders", "billing", 0), ("XGROUP", "CREATE", "orders", b"mail\xff", "$"),
        ("XREADGROUP", "GROUP", "billing", "ann", "COUNT", 110, "STREAMS", "orders", ">"),
        ("XREADGROUP", "GROUP", "billing", "bob", "COUNT", 5, "STREAMS", "orders", ">"), ("XACK", "orders", "billing", "1-0"),
    ])
    tab.log_in()
    tab.open("Streams")
    expect(tab.rows("Streams").first.get_by_role("cell")).to_have_text(["orders", "300", "billing", "185", "114", "2", "115-0"])
    tab.look("streams")
    tab.rows("Streams").first.get_by_role("link", name="orders").click()
    mail = tab.rows("Consumer groups").filter(has_text=r"mail\xff").get_by_role("cell").nth(1)
    expect(mail).to_have_text("0")
    server.run("XADD", "orders", "*", "order", "late")
    expect(mail).to_have_text("1")
    tab.look("stream")
    tab.main.get_by_role("link", name="billing").click()
    expect(tab.rows("Consumers").first).to_contain_text("ann109")
    expect(tab.rows("Pending messages")).to_have_count(100)
    tab.main.get_by_role("link", name="Next page").click()
    expect(tab.rows("Pending messages")).to_have_count(14)
    tab.main.get_by_role("link", name="bob").click()
    expect(tab.rows("Pending messages")).to_have_count(5)
    tab.look("group")
