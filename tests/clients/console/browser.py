"""What the scripts in this directory share. Each is run as: SCRIPT URL AXE_JS FOLDER [ARGUMENT...]."""

import os
import sys
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

URL, AXE, FOLDER = sys.argv[1], Path(sys.argv[2]).read_text(), Path(sys.argv[3])
ARGUMENTS = sys.argv[4:]
# Each takes a second or two, so a plain run has each scheme and each width once.
LOOKS = [("light", 1280), ("dark", 360)]
if os.environ.get("WEIR_TESTS_LONG"):
    LOOKS += [("light", 360), ("dark", 1280)]
NARROWEST = 320
TIMEOUT_MS = 120_000


@contextmanager
def chromium():
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        arguments = ["--no-sandbox", "--disable-gpu"]
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium-headless-shell", args=arguments)
        yield browser
        browser.close()


def new_page(browser, **options):
    page = browser.new_page(**options)
    page.set_default_timeout(TIMEOUT_MS)
    return page


def audit(browser, name, address, prepare=None):
    """Takes screenshots of a page, light and dark, on a screen and a phone. Fails on a violation that axe-core
    finds, an error in a script, a dialog, a request to another host, or content that is wider than the window."""
    errors, page = [], new_page(browser, bypass_csp=True)
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("dialog", lambda dialog: (errors.append("a payload has run as a script"), dialog.dismiss()))
    page.on("request", lambda it: it.url.startswith((URL, "data:")) or errors.append(f"loads {it.url}"))
    page.goto(f"{URL}/{address}")
    expect(page.locator("main h2").first).to_be_visible()
    if prepare:
        prepare(page)
    page.evaluate(AXE)

    def resize(width):
        page.set_viewport_size({"width": width, "height": 800})
        page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        if page.evaluate("document.documentElement.scrollWidth") > width:
            errors.append(f"wider than {width}")

    for scheme, width in LOOKS:
        page.emulate_media(color_scheme=scheme)
        resize(width)
        for violation in page.evaluate("axe.run()")["violations"]:
            nodes = [node["html"][:100] for node in violation["nodes"][:3]]
            errors.append(f"{scheme}, {width}: {violation['id']}: {nodes}")
        page.screenshot(path=FOLDER / f"{name}-{scheme}-{width}.png", full_page=True)
    resize(NARROWEST)
    page.close()
    assert not errors, f"{address}:\n" + "\n".join(errors)
