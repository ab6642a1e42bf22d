"""Scenarios of finding, changing and deleting keys."""

from playwright.sync_api import expect

HOSTILE = b'<img src=x onerror="alert(1)">\xff\x00\xe2\x80\xae&#%+?'
HOSTILE_SHOWN = r'<img src=x onerror="alert(1)">\xff\x00\xe2\x80\xae&#%+?'


def load(server):
    server.await_ready()
    server.pipeline([("SET", f"user:{number}", "x" * number) for number in range(250)])
    server.pipeline([
        ("SET", "greeting", "grüß dich", "EX", 9000),
        ("SET", "report", "0123456789abcde\n" * 5000 + "the end"),
        ("HSET", HOSTILE, "<script>alert(2)</script>", b"\xfe\\\r\n"),
        ("RPUSH", "queue", "same", "other", "same", *range(150)),
        ("ACL", "SETUSER", "reader", "on", ">pw", "~user:*", "+@read"),
        ("CONFIG", "SET", "slowlog-log-slower-than", 1000),
    ])


def search_and_pages(tab, _):
    tab.log_in()
    tab.search("user:*", "100 keys found so far.")
    tab.click("Show more")
    tab.shows("200 keys found so far.")
    tab.click("Show more")
    tab.shows("250 keys found.")
    tab.search("", "100 keys found so far.")
    tab.look("keys")
    tab.page.get_by_role("combobox", name="Type").select_option("list")
    tab.click("Search")
    tab.shows("1 key found.")
    tab.rows("Keys").get_by_role("link", name="queue").click()
    tab.click("Next page")
    expect(tab.rows("Elements")).to_have_count(53)
    tab.click("Previous page")
    expect(tab.rows("Elements")).to_have_count(100)
    tab.open_key("report")
    tab.click("Next page")
    tab.shows("the end")


def strings_and_hostile_bytes(tab, server):
    tab.log_in()
    tab.open_key("greeting")
    tab.click("Edit")
    tab.fill(Value="grüß Gott")
    tab.submit("Save")
    expect(tab.main.locator("pre")).to_have_text("grüß Gott")
    expect(tab.page.get_by_role("button", name="Edit")).to_be_focused()
    assert server.run("GET", "greeting") == "grüß Gott".encode() and server.run("TTL", "greeting") > 0
    tab.look("string")
    tab.click("Edit")
    server.run("SET", "greeting", "of another client")
    tab.click("Save")
    tab.shows("Another client has changed this value.")
    tab.page.keyboard.press("Escape")
    for seconds, shown in (("90000", "in 1 d"), ("", "never")):
        tab.click("Set expiry")
        tab.fill(Seconds=seconds)
        tab.submit("Save")
        tab.shows(shown)
    tab.open_key("onerror")
    tab.shows(HOSTILE_SHOWN)
    tab.look("hash")
    tab.click("Edit <script>alert(2)</script>")
    tab.look("edit")
    tab.page.keyboard.press("Control+End")
    tab.page.keyboard.type(r"\x80")
    tab.submit("Save")
    assert server.run("HVALS", HOSTILE) == [b"\xfe\\\r\n\x80"]
    tab.click("Delete key")
    tab.submit("Delete")
    tab.shows("This key does not exist.")
    assert server.run("EXISTS", HOSTILE) == 0


def create(tab, name, kind, fields):
    tab.open("Keys")
    tab.click("New key")
    tab.fill(Name=name)
    tab.page.get_by_role("dialog").get_by_role("combobox").select_option(kind)
    tab.submit("Next")
    tab.fill(**fields)
    tab.submit("Create")
    expect(tab.page.get_by_role("heading", level=1)).to_have_text("Key")


def collections(tab, server):
    tab.log_in()
    # The type, the name of its elements, two elements, a change of the second, and what remains of both.
    for kind, noun, first, second, edit, read, remains in (
        ("hash", "field", {"Field": "a"}, {"Field": "b"}, {"Value": "2"}, ["HGETALL"], [b"b", b"2"]),
        ("list", "item", {"Value": "a"}, {"Value": "b"}, {"Value": "c"}, ["LRANGE", 0, -1], [b"c"]),
        ("set", "member", {"Member": "a"}, {"Member": "b"}, {"Member": "c"}, ["SMEMBERS"], [b"c"]),
        ("zset", "member", {"Member": "a", "Score": "1"}, {"Member": "b", "Score": "2"}, {"Score": "2.5"},
         ["ZRANGE", 0, -1, "WITHSCORES"], [b"b", b"2.5"]),
        ("stream", "message", {"Field": "a", "Value": "1"}, {"Field": "b", "Value": "2"}, None, ["XLEN"], 1),
    ):
        create(tab, kind, kind, first)
        tab.click(f"Add {noun}")
        tab.fill(**second)
        tab.submit("Add")
        tab.shows(f"2 {noun}s")
        tab.look(f"new-{kind}")
        tab.rows("Elements").filter(has=tab.page.get_by_text("a", exact=True)).get_by_role("button", name="Delete").click()
        tab.submit("Delete")
        expect(tab.rows("Elements")).to_have_count(1)
        if edit:
            tab.rows("Elements").get_by_role("button", name="Edit").click()
            tab.fill(**edit)
            tab.submit("Save")
        assert server.run(read[0], kind, *read[1:]) == remains, kind
    tab.open_key("queue")
    tab.click("Delete 2")
    tab.submit("Delete")
    tab.shows("152 items")
    assert server.run("LPOP", "queue", 3) == [b"same", b"other", b"0"]
    tab.click("Delete 0")
    tab.click("Delete")
    tab.shows("Another client has changed this value.")


def permissions(tab, server):
    tab.log_in("reader", "pw")
    tab.open("Top keys")
    tab.shows("the user needs permission for MONITOR")
    tab.search("greeting", "no permission")
    tab.open_key("user:249")
    tab.click("Delete key")
    tab.click("Delete")
    tab.shows("NOPERM")
    tab.page.keyboard.press("Escape")
    server.run("ACL", "DELUSER", "reader")
    tab.click("Reload")
    tab.shows("Log in to see keys.")


def folder(tab, name):
    return tab.rows("Keys").filter(has=tab.page.get_by_role("button", name=name, exact=True))


def tree(tab, server):
    server.pipeline([("SET", f"shop:cart:{number}", "") for number in range(120)] + [("SET", "shop:", ""), ("SADD", b"shop:\xff:a/b", 1)])
    tab.log_in()
    tab.search("shop", "100 keys found so far.")
    tab.page.get_by_label("View").select_option("tree")
    expect(folder(tab, "shop:")).to_contain_text("122 keys")
    tab.click("shop:")
    expect(tab.page.get_by_role("button", name="shop:")).to_be_focused()
    tab.click(r"\xff:")
    expect(tab.rows("Keys").filter(has_text="a/b")).to_contain_text("set")
    tab.look("tree")
    tab.click("cart:")
    tab.click("Show more (20 left)")
    expect(tab.rows("Keys").filter(has_text="string")).to_have_count(121)
    folder(tab, r"\xff:").get_by_role("link", name="Only these").click()
    tab.shows("1 key found.")
    tab.page.get_by_label("Separator").fill("/")
    tab.click("Search")
    folder(tab, "a/").get_by_role("button", name="Delete…").click()
    tab.click("Delete 1 key")
    tab.shows("1 key deleted.")
    tab.click("Close")
    tab.shows("0 keys found.")
    assert len(server.run("KEYS", "shop:*")) == 121


def preview(tab, prefix, found):
    tab.open("Keys")
    tab.click("Delete by prefix")
    tab.fill(Prefix=prefix)
    tab.page.get_by_label("as escapes").check()
    tab.submit("Preview")
    expect(tab.page.get_by_role("dialog").get_by_role("status")).to_have_text(found)


def deletion_by_prefix(tab, server):
    # As a pattern, the prefix would match the other keys.
    doomed, others = [b"t*[a]?\\\xff:%d" % number for number in range(600)], [b"tax\xff:1", b"t-a-\\\xff:1", b"t*[a]?\\\xfe:1"]
    server.pipeline([("SET", key, "") for key in doomed + others])
    tab.log_in()
    tab.open("Keys")
    tab.click("Delete by prefix")
    tab.click("Preview")
    tab.shows("Give a prefix.")
    tab.click("Cancel")
    preview(tab, r"t*[a]?\\\xff:", "600 keys found.")
    tab.look("deletion")
    tab.click("Cancel")
    assert server.run("EXISTS", *doomed) == 600
    preview(tab, r"t*[a]?\\\xff:", "600 keys found.")
    others.append(b"t*[a]?\\\xff:after the preview")
    server.run("SET", others[-1], "")
    # The first DEL is held until the user has stopped.
    held = []
    tab.page.route("**/api/commands", lambda route: held.append(route), times=1)
    tab.click("Delete 600 keys")
    tab.click("Stop")
    held[0].continue_()
    tab.shows("250 keys deleted. 350 keys left.")
    assert server.run("EXISTS", *doomed) == 350
    tab.click("Delete 350 keys")
    tab.shows("600 keys deleted.")
    assert (server.run("EXISTS", *doomed), server.run("EXISTS", *others)) == (0, 4)


def deletion_with_few_permissions(tab, server):
    server.pipeline([("SET", f"log:{owner}:{number}", "") for owner in ("mine", "theirs") for number in range(3)])
    server.run("ACL", "SETUSER", "cleaner", "on", ">pw", "~log:mine:*", "+@read")
    tab.log_in("cleaner", "pw")
    preview(tab, "log:", "6 keys found.")
    tab.click("Delete 6 keys")
    tab.shows("no permissions to run the 'del' command")
    server.run("ACL", "SETUSER", "cleaner", "+del")
    tab.click("Delete 6 keys")
    tab.shows("3 keys deleted. The user has no permission to delete 3 keys.")
    assert sorted(server.run("KEYS", "log:*")) == [b"log:theirs:%d" % number for number in range(3)]
