"""A tab of the browser. It finds elements by their roles and names, as a screen reader does."""

import contextlib
import os
import shutil

from playwright.sync_api import expect, sync_playwright
from servers import PASSWORD, TIMEOUT

DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 360, "height": 740}


@contextlib.contextmanager
def chromium():
    expect.set_options(timeout=TIMEOUT * 1000)
    with sync_playwright() as playwright:
        # The sandbox of Chromium refuses to run as root.
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), chromium_sandbox=os.getuid() != 0)
        with contextlib.closing(browser):
            yield browser


class Tab:
    def __init__(self, browser, server, pictures):
        self.page, self.pictures, self.faults = browser.new_context(viewport=DESKTOP).new_page(), pictures, []
        page = self.page
        page.set_default_timeout(TIMEOUT * 1000)
        page.on("pageerror", lambda error: self.faults.append(error))
        page.on("dialog", lambda dialog: (self.faults.append("a script of a key has run"), dialog.dismiss()))
        page.on("console", lambda line: "Content Security Policy" in line.text and self.faults.append(line.text))
        page.on("request", lambda request: request.url.startswith(server.url) or self.faults.append(request.url))
        self.response = page.goto(server.url)
        self.main = page.get_by_role("main")

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        if failure:
            print(self.page.locator("body").inner_text()[:3000], self.faults)
        self.page.context.close()
        assert failure or not self.faults, self.faults

    def open(self, title):
        self.page.get_by_role("navigation").get_by_role("link", name=title, exact=True).click()
        heading = self.page.get_by_role("heading", level=1, name=title, exact=True)
        expect(heading).to_be_visible()
        expect(heading.or_(self.page.get_by_role("textbox", name="Command")).last).to_be_focused()

    def click(self, name):
        self.page.get_by_role("button", name=name, exact=True).click()

    def rows(self, table):
        return self.page.get_by_role("table", name=table).locator("tbody").get_by_role("row")

    def shows(self, text):
        expect(self.page.locator("body")).to_contain_text(text)

    def log_in(self, user="default", password=PASSWORD):
        self.page.get_by_role("banner").get_by_role("link", name="Log in").click()
        self.page.get_by_label("User").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.keyboard.press("Enter")
        expect(self.page.get_by_role("button", name="Log out")).to_be_visible()

    def search(self, text, found):
        self.open("Keys")
        self.page.get_by_role("searchbox").fill(text)
        self.click("Search")
        expect(self.page.get_by_role("searchbox")).to_be_focused()
        self.shows(found)

    def open_key(self, name):
        self.search(name, "1 key found.")
        self.rows("Keys").get_by_role("link").click()
        expect(self.page.get_by_role("button", name="Reload")).to_be_visible()

    def fill(self, **fields):
        for label, text in fields.items():
            self.page.get_by_role("dialog").get_by_label(label).first.fill(text)

    def submit(self, verb):
        """Confirms the dialog, and waits until it has closed."""
        button = self.page.get_by_role("dialog").get_by_role("button", name=verb, exact=True)
        button.click()
        expect(button).to_have_count(0)

    def look(self, name):
        """Checks that the page fits a desktop and a phone. Takes pictures if they are wanted."""
        for device, size in (("phone", PHONE), ("desktop", DESKTOP)):
            self.page.set_viewport_size(size)
            width = self.page.evaluate("() => document.documentElement.scrollWidth")
            assert width <= size["width"], f"{name} is {width} pixels wide on a {device}"
            for scheme in ("dark", "light") if self.pictures else ():
                self.page.emulate_media(color_scheme=scheme)
                self.page.screenshot(path=self.pictures / f"{name}-{device}-{scheme}.png")
