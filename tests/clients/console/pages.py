"""Drives the console in Chromium as a person would, and checks each page with axe-core.

The gateway has the topic `sensors`, a reading `21.5` of plant/line1/temp, one that
is a script, the subscriber panel-3, the group `panel`, the query `warm`, and a mirror `central` and a sink `hook`
whose targets are down.
Creating the file `stop` or `start` in FOLDER makes the test stop or start the gateway and then delete the file.
"""

import time
import urllib.parse
import urllib.request
from pathlib import Path

from browser import FOLDER, URL, audit, chromium, new_page
from playwright.sync_api import Page, expect

PAGES = ["", "readings", "devices", "topics", "topic?name=sensors", "groups", "groups?name=panel&to=earliest",
         "schemas", "schemas?name=sensors-value", "queries?drop=warm", "mirrors", "connectors", "site",
         "users?user=ann&operation=read&on=topic&resource=sensors", "settings"]


def submit(page, sql, button):
    page.get_by_label("Statements").fill(sql)
    page.get_by_role("button", name=button, exact=True).click()


def press(page, name):
    """Presses a button that may take a moment to appear, on a page that may not update by itself."""
    button, until = page.get_by_role("button", name=name), time.monotonic() + 60
    while not button.count() and time.monotonic() < until:
        page.get_by_role("link", name="Queries").click()
        page.wait_for_load_state()
    with page.expect_navigation():
        button.click()


def ask_wrongly(page):
    submit(page, "SELECT ROWTIME, key, value FROM sensors;\nSELECT ROUNT(value) FROM sensors", "Preview")
    expect(page.get_by_role("alert")).to_contain_text("ROUND")


def look_at_all(browser):
    for address in PAGES:
        name = (address.partition("?")[0] or "overview") + ("-one" if "?" in address else "")
        audit(browser, name, address, ask_wrongly if address.startswith("queries") else None)


def work(page):
    """Typical tasks. All of them also work without JavaScript."""
    page.goto(URL)
    expect(page.locator("main")).to_contain_text("Mirror central cannot send")
    page.get_by_role("link", name="Readings").click()
    row = page.get_by_role("row").filter(has_text="plant/line1/temp")
    expect(row).to_contain_text("21.5")
    expect(page.locator("main")).to_contain_text("<script>")
    row.get_by_role("link").click()
    expect(page.get_by_role("heading", name="plant/line1/temp")).to_be_visible()
    expect(page.locator("main")).to_contain_text("1 record")

    page.get_by_role("link", name="Devices").click()
    expect(page.get_by_role("row").filter(has_text="panel-3")).to_contain_text("127.0.0.1")

    page.get_by_role("link", name="Topics").click()
    page.get_by_label("Name", exact=True).fill("tried")
    page.get_by_label("Partitions").fill("2")
    page.get_by_label("Keep records for").fill("1h")
    page.get_by_role("button", name="Create").click()
    expect(page.get_by_role("status")).to_have_text("Created.")
    page.get_by_role("link", name="tried").click()
    expect(page.locator("dd").filter(has_text="3600000")).to_be_visible()
    page.get_by_label("Value", exact=True).fill("on")
    page.get_by_role("button", name="Write").click()
    expect(page.get_by_role("cell", name="on", exact=True)).to_be_visible()
    with page.expect_download() as download:
        page.get_by_role("link", name="Save as CSV").click()
    assert ",tried,0,0,,on" in Path(download.value.path()).read_text()
    page.locator("[name=config]").select_option("retention.ms")
    page.get_by_label("Value, such as").fill("2h")
    page.get_by_role("button", name="Change").click()
    expect(page.locator("dd").filter(has_text="7200000")).to_be_visible()
    page.get_by_label("Type the topic's name").fill("trie")
    page.get_by_role("button", name="Delete").click()
    expect(page.get_by_role("status")).to_have_text("type the name to delete it")
    page.get_by_label("Type the topic's name").fill("tried")
    page.get_by_role("button", name="Delete").click()
    expect(page.get_by_role("status")).to_have_text("Deleted.")
    expect(page.get_by_role("link", name="tried")).to_have_count(0)

    page.get_by_role("link", name="Groups").click()
    page.get_by_role("link", name="panel").click()
    page.get_by_label("To earliest").fill("latest")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("main")).to_contain_text("These offsets would be committed")
    page.get_by_role("button", name="Reset").click()
    expect(page.get_by_role("status")).to_have_text("The offsets were reset.")

    page.get_by_role("link", name="Queries").click()
    create = "CREATE TABLE counts AS SELECT key, COUNT(*) AS n FROM sensors GROUP BY key"
    submit(page, create, "Preview")
    expect(page.get_by_role("cell", name="x/<b>", exact=True)).to_be_visible()
    submit(page, "SELECT key FROM sensors;\n SELEC", "Run")
    expect(page.locator("body")).to_contain_text("ine 2, column 2")
    submit(page, create, "Run")
    expect(page.locator("#results")).to_contain_text("counts")
    page.get_by_role("link", name="Queries").click()
    press(page, "Pause counts")
    press(page, "Resume counts")
    press(page, "Drop counts")
    page.get_by_label("Also delete the topic counts").check()
    page.get_by_role("button", name="Drop the query").click()
    expect(page.get_by_role("status")).to_have_text("Dropped.")

    page.get_by_role("link", name="Mirrors").click()
    expect(page.get_by_role("region", name="Sinks")).to_contain_text("hook")
    page.get_by_role("button", name="Pause central").click()
    page.get_by_role("button", name="Resume central").click()
    expect(page.get_by_role("button", name="Pause central")).to_be_visible()

    expect(page.get_by_role("link", name="Users")).to_have_count(0)
    page.get_by_text("More", exact=True).click()
    page.get_by_role("link", name="Users").click()
    page.get_by_label("User (* for all)").fill("ann")
    page.get_by_label("Resource name (* for all)").fill("sensors")
    page.get_by_role("button", name="Add").last.click()
    expect(page.get_by_role("status")).to_have_text("Added.")
    page.get_by_role("button", name="Remove allow read on sensors for ann").click()
    expect(page.get_by_role("status")).to_have_text("Removed.")

    page.get_by_role("link", name="Settings").click()
    page.get_by_role("button", name="Reload").click()
    expect(page.get_by_role("status")).to_contain_text("nothing has changed")


def say(value):
    query = urllib.parse.urlencode({"key": "plant/line2/temp", "value": value})
    request = urllib.request.Request(f"{URL}/api/v1/topics/sensors/produce?{query}", method="POST")
    urllib.request.urlopen(request, timeout=10).close()


def preview(page):
    """The editor shows live rows and marks errors, and the page's updates leave it alone."""
    page.goto(f"{URL}/queries")
    editor = page.get_by_label("Statements")
    selection = "editor => editor.value.slice(editor.selectionStart, editor.selectionEnd)"
    submit(page, "SELECT key, value, 9007199254740993 AS big FROM sensors", "Preview")
    expect(page.get_by_role("cell", name="<script>alert(1)</script>")).to_be_visible()
    expect(page.get_by_role("cell", name="9007199254740993").first).to_be_visible()
    submit(page, "SELECT key,\n  '😀', ROUNT(value) FROM sensors", "Preview")
    expect(page.locator("mark")).to_have_text("ROUNT")
    assert editor.evaluate(selection) == "ROUNT"

    submit(page, "SELECT key, value FROM sensors", "Preview live")
    expect(page.locator("#results")).to_contain_text("Waiting for new records")
    editor.fill("SELECT not sent yet")
    editor.evaluate("editor => editor.setSelectionRange(7, 10)")
    read = page.get_by_role("row").filter(has_text="warm").get_by_role("cell").nth(4)
    expect(read).to_have_text("2")
    say("20.5")
    expect(page.get_by_role("cell", name="20.5", exact=True)).to_be_visible()
    expect(read).to_have_text("3")
    expect(editor).to_be_focused()
    assert editor.evaluate(selection) == "not"
    with page.expect_event("requestfailed", lambda request: request.url.endswith("/sql")):
        page.get_by_role("button", name="Stop").click()
    press(page, "Pause warm")
    expect(editor).to_have_value("SELECT not sent yet")


def tell_gateway_to(action: str) -> None:
    (FOLDER / action).touch()
    while (FOLDER / action).exists():
        time.sleep(0.1)


def stay(page):
    """A page stays up to date, even across a restart of the gateway, and keeps what the user has typed."""
    page.goto(f"{URL}/topic?name=sensors")
    page.get_by_label("Key", exact=True).fill("not sent yet")
    say("22.5")
    expect(page.get_by_role("cell", name="22.5", exact=True)).to_be_visible()
    page.get_by_label("Auto-refresh").uncheck()
    say("23.5")
    page.wait_for_timeout(2500)
    expect(page.get_by_role("cell", name="23.5", exact=True)).to_have_count(0)
    page.get_by_label("Auto-refresh").check()
    expect(page.get_by_role("cell", name="23.5", exact=True)).to_be_visible()
    tell_gateway_to("stop")
    expect(page.get_by_text("this page may be out of date")).to_be_visible()
    tell_gateway_to("start")
    say("24.5")
    expect(page.get_by_role("cell", name="24.5", exact=True)).to_be_visible()
    expect(page.get_by_text("this page may be out of date")).to_be_hidden()
    expect(page.get_by_label("Key", exact=True)).to_have_value("not sent yet")


def on_a_phone(page: Page) -> None:
    """A wide table and the menu fit the screen."""
    page.goto(f"{URL}/mirrors")
    expect(page.get_by_role("button", name="Pause central")).to_be_in_viewport(ratio=0.9)
    page.get_by_text("More", exact=True).click()
    expect(page.get_by_role("link", name="Connectors")).to_be_in_viewport(ratio=0.9)
    page.keyboard.press("Escape")
    expect(page.get_by_role("link", name="Connectors")).to_have_count(0)


with chromium() as browser:
    look_at_all(browser)
    on_a_phone(new_page(browser, viewport={"width": 360, "height": 700}))
    work(new_page(browser, java_script_enabled=False))
    work(new_page(browser))
    preview(new_page(browser))
    stay(new_page(browser))
