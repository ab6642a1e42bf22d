"""Scenarios of the prompt."""

from playwright.sync_api import expect


def enter(tab, line, reply):
    tab.page.get_by_label("Command").fill(line)
    tab.page.get_by_label("Command").press("Enter")
    expect(tab.page.get_by_role("log").locator(".entry > :not(.typed)").last).to_contain_text(reply)


def suggested_command_without_password(tab, server):
    tab.open("Prompt")
    enter(tab, tab.page.get_by_label("Command").get_attribute("placeholder"), "OK")
    assert server.run("GET", "greeting") == b"hello world"
    tab.click("Log out")


def typed_commands(tab, server):
    tab.log_in()
    tab.open("Prompt")
    line = tab.page.get_by_label("Command")
    enter(tab, r"""HSET "a b" 'it\'s' "\xff\n<b>ü" """, "(integer) 1")
    assert server.run("HGETALL", "a b") == [b"it's", b"\xff\n<b>\xc3\xbc"]
    enter(tab, 'hgetall "a b"', r"""1)"it's"2)"\xff\n<b>ü" """.strip())
    enter(tab, "INCRBY large 9007199254740993", "(integer) 9007199254740993")
    enter(tab, "XRANGE orders - + COUNT 1", '"1-0"')
    enter(tab, "BLPOP nothing 0", "no command that waits")
    tab.look("prompt")
    for typed, reply in (("SUBSCRIBE news", "cannot receive messages"), ("MULTI", "no transaction"), ("FLUSHALL", "use a client"),
                         ('GET "open', "quote is not closed"), ("GET", "wrong number of arguments"), ("INFO server", "redis_version:"),
                         ("LRANGE big-list 0 -1", "1,001 more"), ("SELECT 2", "OK"), ("GET large", "(nil)"), ("AUTH secret", "Use a client")):
        enter(tab, typed, reply)
    tab.click("Show all")
    expect(tab.page.get_by_text("1,001 more")).to_have_count(0)
    # Pasted lines run one by one, up to the first error.
    enter(tab, "SET first 1\nLPOP first\nSET third 3", "WRONGTYPE")
    expect(line).to_have_value("SET third 3")
    assert server.pipeline([("SELECT", 2), ("KEYS", "*")])[1] == [b"first"]
    tab.page.reload()
    line.fill("draft")
    for key, text in (("ArrowUp", "LPOP first"), ("ArrowUp", "SET first 1"), ("ArrowUp", "GET large"),
                      ("ArrowDown", "SET first 1"), ("ArrowDown", "LPOP first"), ("ArrowDown", "draft")):
        line.press(key)
        expect(line).to_have_value(text)
    tab.click("Log out")
    tab.shows("Log in to see the prompt.")
    assert tab.page.evaluate("() => sessionStorage.length") == 0
