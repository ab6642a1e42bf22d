"""Scenarios of JSON documents and of search indexes."""

import json
import re
import struct

from keys import create
from playwright.sync_api import expect
from prompt import enter
from servers import wait_for
from values import shows_exactly

STORED = '{"id":18446744073709551615,"2":1.0,"1":[-9007199254740993,{}],"name":"<b>ü\u200b\\n"}'
EDITED = """{
  "id": 18446744073709551615,
  "2": 1.0,
  "1": [
    -9007199254740993,
    {}
  ],
  "name": "<b>ü\\u200b\\n"
}"""
BOOKS = "FT.CREATE bücher PREFIX 1 book: SCHEMA title TEXT year NUMERIC genre TAG cover AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"


def json_documents(tab, server):
    server.pipeline([("JSON.SET", "patron", "$", STORED), ("EXPIRE", "patron", 9000)])
    tab.log_in()
    value, editor = tab.main.locator("pre"), tab.page.get_by_role("dialog").get_by_label("Document")
    tab.open_key("patron")
    shows_exactly(value, EDITED.replace(r"\u200b", r"\xe2\x80\x8b"))
    tab.look("document")
    tab.click("Edit")
    expect(editor).to_have_value(EDITED)
    editor.fill('{\n  "😀ü": x1\n}')
    tab.click("Save")
    tab.shows("Line 2, column 9: expected value.")
    assert editor.evaluate("it => it.value.slice(it.selectionStart, it.selectionEnd)") == "x"
    tab.look("document-error")
    editor.fill(EDITED.replace("1.0", "2.5"))
    tab.submit("Save")
    assert server.run("JSON.GET", "patron") == STORED.replace("1.0", "2.5").encode() and server.run("TTL", "patron") > 0
    expect(value).to_contain_text("2.5")
    tab.click("Edit")
    server.run("JSON.SET", "patron", "$.id", 7)
    tab.click("Save")
    tab.shows("Another client has changed this value.")
    assert server.run("JSON.GET", "patron", ".id") == b"7"
    tab.page.keyboard.press("Escape")
    tab.click("Reload")
    expect(value).to_contain_text('"id": 7')

    def write_first(route):
        if "JSON.SET" in route.request.post_data:
            server.run("JSON.SET", "patron", "$.id", 8)
        route.fallback()

    # A write between the comparison and the change is shown.
    tab.page.route("**/api/commands", write_first)
    tab.click("Edit")
    tab.submit("Save")
    expect(tab.page.get_by_role("dialog", name="Another change was replaced")).to_contain_text('"id": 8')
    tab.look("document-replaced")
    tab.click("Close")
    tab.page.unroute("**/api/commands")
    create(tab, "scalar", "ReJSON-RL", {"Document": " 9007199254740993 "})
    shows_exactly(value, "9007199254740993")
    server.run("JSON.SET", "huge", "$", json.dumps({"text": "x" * (1 << 20), "part": [1]}))
    tab.open_key("huge")
    tab.shows("is not shown as a whole")
    expect(tab.page.get_by_role("button", name="Edit")).to_have_count(0)
    for path, shown in (("$.text", "a smaller part"), (".none", "does not exist"), ("$.part[0]", "[ 1 ]")):
        tab.page.get_by_label("Path").fill(path)
        tab.click("Show")
        tab.shows(shown)


def ask(tab, query, result, vector=None):
    tab.page.get_by_label("Query").fill(query)
    if vector:
        tab.page.get_by_label("$vector").fill(vector)
    tab.click("Search")
    expect(tab.main).to_contain_text(result)


def open_index(tab, name):
    tab.open("Search")
    tab.rows("Indexes").get_by_role("link", name=name, exact=True).click()


def books():
    fields = lambda number: ("title", f"The <b>{number}th tale", "year", 1900 + number, "cover", struct.pack("<2f", number, 1))
    return [("HSET", f"book:{number}", *fields(number)) for number in range(45)] + [("HSET", "book:bad", "year", "soon")]


def indexes_and_queries(tab, server):
    server.pipeline(books())
    tab.log_in()
    tab.open("Search")
    tab.shows("There is no index.")
    tab.look("no-index")
    example = tab.main.locator("pre").inner_text()
    tab.open("Prompt")
    for line, reply in ((example, "OK"), (BOOKS, "OK"), ("""JSON.SET book:json $ '{"title":"Emma","year":1815}'""", "OK"),
                        ("FT.SEARCH books emma NOCONTENT", "book:json"), ("FT.DROPINDEX books DD", "without its keys")):
        enter(tab, line, reply)
    tab.open("Search")
    expect(tab.rows("Indexes").last.get_by_role("cell")).to_have_text(["bücher", "ready", "HASH", "book:", "title, year, genre, v", "45", "1", re.compile("KiB")])
    tab.shows("The last error is of book:bad: Invalid numeric value: 'soon'")
    tab.look("indexes")
    open_index(tab, "bücher")
    tab.shows("45 documents found. These are 1 to 20.")
    tab.page.get_by_label("Sort by").select_option("year")
    tab.page.get_by_label("Order").select_option("descending")
    ask(tab, "@year:[1901 +inf]", "44 documents found.")
    tab.main.get_by_text("4 fields").click()
    tab.look("query")
    for shown in ("21 to 40", "41 to 44"):
        tab.main.get_by_role("link", name="Next page").click()
        tab.shows(shown)
    expect(tab.main.get_by_role("link", name="Next page")).to_have_count(0)
    expect(tab.rows("Results").last).to_contain_text(re.compile("book:1.*The <b>1th tale.*vector, 8 B"))
    ask(tab, "grüße @none:a", "Unknown field at offset 8")
    shows_exactly(tab.main.locator("mark"), "@none")
    tab.look("query-error")
    tab.page.get_by_label("Sort by").select_option("relevance")
    for vector, nearest in (("[7.2, 1]", "book:7"), ("book:30", "book:30")):
        ask(tab, "*=>[KNN 3 @v $vector]", "3 documents found.", vector)
        expect(tab.rows("Results").first.get_by_role("link")).to_have_text(nearest)
    ask(tab, "*=>[KNN 3 @v $vector]", "the field needs 2", "1 2 3")
    open_index(tab, "books")
    tab.rows("Results").locator("summary").click()
    tab.look("query-json")
    tab.rows("Results").get_by_role("link", name="book:json").click()
    expect(tab.main.locator("pre")).to_contain_text('"year": 1815')


def vectors_of_each_type(tab, server):
    tab.log_in()
    for kind in ("FLOAT16", "BFLOAT16", "FLOAT64", "INT8"):
        server.pipeline([("FT.CREATE", kind, *f"ON JSON PREFIX 1 point: SCHEMA $.v AS v VECTOR FLAT 6 TYPE {kind} DIM 3 DISTANCE_METRIC L2".split()),
                         ("JSON.SET", "point:1", "$", '{"v":[-3,0,100]}'), ("JSON.SET", "point:2", "$", '{"v":[-3,2,100]}')])
        open_index(tab, kind)
        for vector, distances in (("-3 0 99", ["1", "5"]), ("point:2", ["0", "4"])):
            ask(tab, "*=>[KNN 2 @v $vector]", "__v_score", vector)
            expect(tab.rows("Results").locator("td:nth-child(3)")).to_have_text(distances)
        server.run("FT.DROPINDEX", kind)


def indexes_that_do_not_answer(tab, server):
    server.run("ACL", "SETUSER", "reader", "on", ">pw", "~book:*", "+@read")
    server.pipeline([("FT.CREATE", "long", "PREFIX", 1, "long:", "SCHEMA", "n", "NUMERIC"),
                     *(("HSET", f"long:{number}", "text", "x" * (1 << 20)) for number in range(5))])
    tab.log_in("reader", "pw")
    tab.open("Search")
    row = tab.rows("Indexes").filter(has_text="long")
    expect(row).to_contain_text("no permission")
    open_index(tab, "books")
    tab.rows("Results").get_by_role("link", name="book:json").click()
    tab.click("Edit")
    tab.click("Save")
    tab.shows("NOPERM")
    tab.page.keyboard.press("Escape")
    tab.click("Log out")
    tab.log_in()
    open_index(tab, "long")
    tab.shows("5 documents found. They are too long")

    def slow_down(route):
        """A real scan of these few keys ends before the page asks."""
        route.fulfill(body=re.sub(r"(name=long,memory=\d+,percent)=100", r"\1=37", route.fetch().text()))

    tab.page.route("**/api/commands", slow_down)
    tab.open("Search")
    expect(row).to_contain_text("building: 37 %")
    tab.page.unroute_all(behavior="wait")
    expect(row).to_contain_text("ready")
    server.pipeline([("CONFIG", "SET", "search-max-memory", 1), ("HSET", "long:new", "n", 1)])
    expect(row).to_contain_text("unavailable")
    tab.shows("search-max-memory")
    tab.look("index-too-large")
    server.pipeline([("CONFIG", "SET", "search-max-memory", 0), ("ACL", "DELUSER", "reader")])
    expect(row).to_contain_text("ready")


def documents_of_all_shards(tab, writer):
    """From a node that does not lead all keys."""
    wait_for("the keys are stored", lambda: writer.pipeline([*books(), *(("JSON.SET", f"doc:{number}", "$", 0) for number in range(4))]))
    tab.open("Prompt")
    enter(tab, BOOKS, "OK")
    enter(tab, "FT.SEARCH bücher * LIMIT 0 0", re.compile(r"\(integer\) 45$"))
    tab.open("Search")
    expect(tab.rows("Indexes")).to_contain_text("v451")
    open_index(tab, "bücher")
    ask(tab, "@year:[1940 1950]", "5 documents found.")
    for key in (f"doc:{number}" for number in range(4)):
        tab.page.evaluate("key => location.hash = `key?key=${key}`", key)
        tab.shows(key)
        tab.click("Edit")
        tab.fill(Document="[1]")
        tab.submit("Save")
        assert writer.run("JSON.GET", key) == b"[1]"
