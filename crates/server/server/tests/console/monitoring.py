"""Scenarios of the pages that show what a single server does, and of the login."""

import os
import re
import shlex
import subprocess
import time
from pathlib import Path

from keys import HOSTILE, HOSTILE_SHOWN
from playwright.sync_api import expect
from servers import PASSWORD, wait_for


def overview_without_login(tab, server):
    assert "default-src 'none'" in tab.response.headers["content-security-policy"]
    expect(tab.main.get_by_role("status")).to_have_text("healthy")
    keys = tab.main.locator("dt:text-is('Keys') + dd")
    expect(keys).to_contain_text("254")
    server.run("SET", "one-more", "")
    expect(keys).to_contain_text("255")
    memory = tab.page.get_by_role("slider", name="Memory")
    expect(memory).to_have_attribute("aria-valuemax", re.compile("[1-9]"))
    memory.press("Home")
    expect(memory).to_have_attribute("aria-valuenow", "0")
    memory.press("ArrowRight")
    expect(memory).to_have_attribute("aria-valuenow", "1")
    expect(memory).to_have_attribute("aria-valuetext", re.compile(r"needed [\d.]+ MiB"))
    tab.look("overview")
    for title, hint in (("Top keys", "the busiest keys"), ("Clients", "addresses"), ("Keys", "keys"),
                        ("Streams", "streams"), ("Prompt", "the prompt")):
        tab.open(title)
        tab.shows(f"Log in to see {hint}")


def login_by_keyboard(tab, _):
    expect(tab.page.get_by_role("heading", level=1)).to_have_text("Overview")
    keyboard = tab.page.keyboard
    # The button that skips, ten pages, the login.
    for key in ["Tab"] * 12 + ["Enter"]:
        keyboard.press(key)
    expect(tab.page.get_by_role("heading", name="Log in")).to_be_focused()
    for key in ("Tab", "Tab", "x", "Enter"):
        keyboard.press(key)
    expect(tab.main.get_by_role("alert")).to_have_text("Wrong user or password.")
    tab.look("login")
    keyboard.press("Backspace")
    keyboard.type(PASSWORD + "\n")
    expect(tab.page.get_by_role("heading", name="Overview")).to_be_focused()
    tab.search("greeting", "1 key found.")
    tab.click("Log out")
    tab.shows("Log in to see keys.")


def slow_log_and_clients(tab, server):
    with server.connect() as client:
        server.pipeline([("CLIENT", "SETNAME", "<b>billing"), ("EVAL", "for i=1,2e7 do end", 0, HOSTILE)], client)
        server.run("EVAL_RO", "for i=1,1e6 do end", 0)
        tab.open("Slow log")
        script = tab.rows("Slow commands").filter(has_text=re.compile("^EVAL(?!_RO)"))
        expect(script).to_have_text(re.compile(r"^EVAL[\d.]+ m?s"))
        tab.log_in()
        expect(script).to_contain_text(HOSTILE_SHOWN)
        tab.page.get_by_label("Order").select_option("slowest first")
        durations = map(str.split, tab.rows("Slow commands").locator("td:nth-child(2)").all_inner_texts())
        millis = [float(number) * {"ms": 1, "s": 1000}[unit] for number, unit in durations]
        assert len(millis) > 1 and millis == sorted(millis, reverse=True), millis
        tab.look("slow-log")
        tab.open("Clients")
        expect(tab.rows("Clients").filter(has_text="<b>billing")).to_contain_text(re.compile(r"EVAL1\d\d B"))
        tab.look("clients")
        tab.page.get_by_label("Filter").fill("absent")
        tab.shows("No client matches.")


def top_keys(tab, server):
    tab.log_in()
    tab.open("Top keys")
    tab.click("Find largest keys")
    tab.shows("Complete: 255 keys measured.")
    expect(tab.rows("Largest keys").first).to_contain_text(re.compile(r"report.*7\d\.?\d? KiB"))

    def is_shown():
        server.pipeline([("GET", "user:7")] * 600 + [("GET", "greeting")] * 200)
        return tab.rows("Busiest keys").get_by_role("link").all_inner_texts()[:2] == ["user:7", "greeting"]

    wait_for("the busiest keys are shown", is_shown)
    tab.look("top-keys")
    tab.rows("Busiest keys").get_by_role("link", name="user:7", exact=True).click()
    expect(tab.main.locator("pre")).to_have_text("x" * 7)


def memory_without_page_cache(tab, server):
    for key in range(128):
        server.run("SET", key, os.urandom(1 << 20))
    # A read maps the pages of the log.
    for key in range(128):
        server.run("GET", key)
    tab.shows(re.compile(r"Memory\s*\d\d?(\.\d+)? MiB\s*\+ \d{3}(\.\d+)? MiB reclaimable"))
    tab.look("memory")
    server.run("FLUSHALL")


def server_without_password(tab, server):
    server.run("SET", "open", "to read")
    tab.open_key("open")
    tab.shows("Log in to change keys.")
    expect(tab.page.get_by_role("button", name="Edit")).to_have_count(0)
    tab.log_in(password="")
    expect(tab.page.get_by_role("button", name="Edit")).to_be_visible()
    tab.open("Backups")
    tab.shows("no continuous backup")
    tab.look("no-backups")
    tab.open_key("open")
    server.stop()
    tab.click("Reload")
    expect(tab.page.locator("#problem")).to_have_text("The server does not answer.")
    tab.click("Delete key")
    tab.click("Delete")
    tab.shows("The server does not answer. A change may have been made")


def backups(tab, server):
    """The command of the page restores the moment that was chosen."""
    tab.open("Backups")
    expect(tab.main.get_by_role("status")).to_have_text("backed up")
    tab.shows("restore URL")
    server.run("SET", "price", "right")
    time.sleep(2)
    moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    server.run("SET", "price", "wrong")
    tab.log_in()
    tab.page.get_by_label("Moment").fill("2001-01-01T00:00")
    tab.shows("This moment cannot be restored.")
    tab.page.get_by_label("Moment").fill(moment.removesuffix(":00"))
    tab.shows(f"--until {moment}Z")
    tab.page.get_by_text("1 full backup").click()
    expect(tab.rows("Full backups")).to_contain_text("complete")
    tab.look("backups")
    command_line, scratch = Path(server.program).resolve().with_name("aryavarth"), server.log.parent
    subprocess.run([command_line, *shlex.split(tab.main.locator("pre").inner_text())[1:]], cwd=scratch, check=True, capture_output=True)
    assert subprocess.check_output([command_line, "--dir", scratch / "restored", "get", "price"]).strip() == b"right"
    # A file in place of the folder makes each request to the storage fail, also for root.
    folder, moved = server.backup_folder, server.backup_folder.with_suffix(".moved")
    folder.rename(moved)
    folder.touch()
    expect(tab.main.get_by_role("status")).to_have_text("not backed up")
    tab.look("backups-failing")
    tab.open("Events")
    expect(tab.rows("Events").first).to_contain_text("server: backup")
    folder.unlink()
    moved.rename(folder)
    expect(tab.rows("Events").first).to_contain_text("backup works again")
