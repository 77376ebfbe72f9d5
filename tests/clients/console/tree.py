"""Browses the tree of sensors that tests/tests/console/tree.rs has written. The argument is the MQTT port."""

import subprocess

from browser import ARGUMENTS, URL, audit, chromium, new_page
from playwright.sync_api import expect


def link(page, name):
    return page.get_by_role("link", name=name, exact=True)


def row(page, name):
    return page.get_by_role("row").filter(has=link(page, name))


def follow(page, name):
    with page.expect_navigation():
        link(page, name).click()


def without_javascript(page):
    page.goto(URL)
    while page.get_by_text("Still checking for silent sensors").count():
        page.reload()
    expect(row(page, "tele/freezer/SENSOR")).to_contain_text("silent 2 h")
    follow(page, "Readings")
    expect(page.locator("main")).not_to_contain_text("homeassistant")
    follow(page, "5 discovery, status or command topics")
    follow(page, "zigbee2mqtt/")
    expect(link(page, "homeassistant/sensor/0x1/battery/config")).to_be_visible()
    follow(page, "Show all sensors")
    expect(row(page, "pump/")).to_contain_text("130 sensors")
    expect(row(page, "zigbee2mqtt/")).to_contain_text("1 silent")
    follow(page, "zigbee2mqtt/")
    expect(row(page, "cellar")).to_contain_text("silent 4 d")
    expect(row(page, "cellar")).to_contain_text("every 10 min")
    expect(link(page, "cellar")).to_have_attribute("href", "sensor?topic=house&name=zigbee2mqtt%2Fcellar")

    # The value is on the screen of a phone, although it comes last in its payload.
    row(page, "kitchen").scroll_into_view_if_needed()
    expect(row(page, "kitchen").get_by_text("20.14")).to_be_in_viewport(ratio=0.9)

    follow(page, "pump/")
    expect(link(page, "100/flow")).to_be_visible()
    follow(page, "Next")
    expect(link(page, "101/flow")).to_be_visible()
    expect(link(page, "100/flow")).to_have_count(0)
    expect(link(page, "cellar")).to_be_visible()
    follow(page, "pump/")
    expect(link(page, "101/flow")).to_have_count(0)

    follow(page, "3 silent")
    expect(page.locator("tbody tr")).to_have_count(3)
    page.get_by_label("Search by name").fill("Freezer")
    page.get_by_role("button", name="Show").click()
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(row(page, "tele/freezer/SENSOR")).to_contain_text("Power 46")


def open_and_publish(page):
    for name in ["zigbee2mqtt/", "odd/", "tele/"]:
        follow(page, name)
    expect(row(page, "camera")).to_contain_text("binary, 12 B: ff d8")
    expect(row(page, r"\u{202e}\u{1b}[2J")).to_contain_text("<script>")
    message = ["-q", "1", "-t", "tele/door", "-m", "shut"]
    subprocess.run(["mosquitto_pub", "-p", ARGUMENTS[0], *message], check=True)
    expect(row(page, "door")).to_contain_text("shut")


with chromium() as browser:
    without_javascript(new_page(browser, java_script_enabled=False, viewport={"width": 360, "height": 700}))
    audit(browser, "tree", "readings", open_and_publish)
