"""Drives the page of `weir fleet serve` in Chromium, and checks it with axe-core.

fleet_page.py URL BOOTSTRAP AXE_JS FOLDER: the status topic exists and is empty. Screenshots go into FOLDER.
"""

import sys
from pathlib import Path

from confluent_kafka import Producer
from fleet_sites import TOPIC, Site, flush
from playwright.sync_api import expect, sync_playwright

URL, BOOTSTRAP, AXE, FOLDER = sys.argv[1], sys.argv[2], Path(sys.argv[3]).read_text(), Path(sys.argv[4])
SCRIPT = "\"><img src=x onerror=alert(1)><script>alert(1)</script>"
HOSTILE = "h" * 63


def populate(producer):
    for number in range(101):
        Site(f"site-{number:03}").report(producer)
    Site("pump-07").report(producer, backlog_seconds=7_200, backlog_records=81_000, loss_in_seconds=90_000)
    Site("ship-02").report(producer, card_days=40, labels={"region": "sea"})
    problem = {"severity": "critical", "label": SCRIPT, "summary": "w" * 300}
    Site(HOSTILE).report(producer, version=SCRIPT, labels={"x": SCRIPT}, problems=[problem], sensors_silent=1,
                         silent_names=[SCRIPT], alarms_raised=2, alarms=[{"query": SCRIPT, "sensor": "s" * 300, "value": SCRIPT}])
    producer.produce(TOPIC, b"{}", SCRIPT.encode())
    producer.produce(TOPIC, b"{}", b"greenhouse-3")
    flush(producer)


def follow(page, producer):
    """An open page shows the reports as they arrive."""
    page.goto(URL)
    expect(page.locator("main")).to_contain_text("No site has reported yet")
    populate(producer)
    expect(page.locator("main h2")).to_contain_text("106 sites")
    expect(page.locator("header")).to_contain_text("5 sites need attention")
    expect(page.get_by_role("row").nth(1)).to_contain_text("greenhouse-3")
    expect(page.locator("main")).to_contain_text(SCRIPT)
    assert page.locator("main img, main script").count() == 0


def look(page, errors):
    for scheme, width in [("light", 1280), ("dark", 360)]:
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 800})
        for picture, path in [("list", "?problems=1"), ("site", f"site?name={HOSTILE}")]:
            page.goto(URL + path)
            expect(page.locator("main")).to_contain_text(SCRIPT)
            page.evaluate(AXE)
            errors += [f"{picture}, {scheme}: {it['id']}" for it in page.evaluate("axe.run()")["violations"]]
            if page.evaluate("document.documentElement.scrollWidth") > width:
                errors.append(f"{picture} is wider than {width}")
            page.screenshot(path=FOLDER / f"{picture}-{width}.png", full_page=True)


def work_without_script(page):
    page.goto(URL + "?page=2")
    expect(page.get_by_role("row")).to_have_count(1 + 6)
    page.goto(URL + "?label=region%3Dsea&site=hip")
    expect(page.get_by_role("row")).to_have_count(1 + 1)
    expect(page.get_by_label("Label")).to_have_value("region=sea")
    page.get_by_role("link", name="ship-02").click()
    expect(page.locator("main")).to_contain_text("Its card will wear out in 40 d")
    assert page.locator("meta[http-equiv=refresh]").count() == 1


def main():
    expect.set_options(timeout=120_000)
    errors = []
    with sync_playwright() as playwright:
        arguments = ["--no-sandbox", "--disable-gpu"]
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium-headless-shell", args=arguments)
        # Without the content security policy, only escaping keeps a report from running as a script.
        page = browser.new_context(bypass_csp=True).new_page()
        page.set_default_timeout(120_000)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("dialog", lambda dialog: (errors.append("a report has run a script"), dialog.dismiss()))
        follow(page, Producer({"bootstrap.servers": BOOTSTRAP}))
        look(page, errors)
        page = browser.new_context(java_script_enabled=False).new_page()
        page.set_default_timeout(120_000)
        work_without_script(page)
    assert not errors, errors


main()
