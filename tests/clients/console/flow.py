"""Follows the records of Zigbee2MQTT and Tasmota devices through the overview's diagram.

The arguments are the MQTT port, and more pages to audit. flow.rs describes the gateway; its mirror is down.
"""

import json
import re
import threading

import paho.mqtt.client as mqtt
from browser import ARGUMENTS, URL, audit, chromium, new_page
from playwright.sync_api import expect

MOVING = re.compile(r"[1-9][\d.,]*/s")
# The distance in pixels between the end of each line and the nearest box or lane.
LOOSE_ENDS = """() => [...document.querySelectorAll(".flow path")].flatMap(path => {
  const boxes = [...path.closest(".wires").nextElementSibling.querySelectorAll("li")].map(it => it.getBoundingClientRect());
  return [...path.getAttribute("d").matchAll(/ 100 (-?\\d+)/g)].map(([, y]) => {
    const end = new DOMPoint(100, y).matrixTransform(path.getScreenCTM());
    return Math.min(...boxes.map(box => Math.hypot(box.x - end.x, box.y + box.height / 2 - end.y)));
  });
})"""


def publish(stop):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "devices")
    client.connect("127.0.0.1", int(ARGUMENTS[0]))
    client.loop_start()
    climate = {"battery": 97, "humidity": 48.2, "linkquality": 120, "temperature": 23.5}
    power = {"Time": "2026-12-26T10:00:00", "ENERGY": {"Total": 12.4, "Power": 830, "Voltage": 231}}
    while not stop.wait(0.5):
        client.publish("zigbee2mqtt/hall", json.dumps(climate))
        client.publish("tele/pump-1/SENSOR", json.dumps(power))


def node(page, name):
    return page.locator(".flow li").filter(has=page.get_by_role("link", name=name, exact=True))


def watch(page):
    for name in ["Sensors", "zigbee2mqtt/+", "climate", "power", "warm"]:
        expect(node(page, name)).to_contain_text(MOVING)
    expect(node(page, "central")).to_contain_text("MIRROR DOWN")
    expect(node(page, "climate")).not_to_contain_text("Warning")
    expect(page.get_by_role("region", name="History of problems")).to_contain_text("still active")
    expect(page.locator("#history canvas")).to_have_count(3)
    page.set_viewport_size({"width": 1280, "height": 800})
    distances = page.evaluate(LOOSE_ENDS)
    assert len(distances) > 10 and max(distances) < 2, distances


def follow(page):
    """The diagram and its links need no script."""
    assert len(page.goto(URL).body()) < 35_000
    for name, inputs in [("power", "tele/+/SENSOR"), ("warm", "climate"), ("central", "power, warm"),
                         ("grafana", "climate"), ("cmnd/{key}/POWER", "commands")]:
        expect(node(page, name)).to_contain_text(f"from {inputs}")
    expect(page.locator(".flow")).to_contain_text("<img src=x")
    for name, heading in [("central", "History"), ("grafana", "grafana"), ("power", "power")]:
        page.locator(".flow").get_by_role("link", name=name, exact=True).click()
        expect(page.get_by_role("heading", name=heading, exact=True)).to_be_visible()
        page.goto(URL)
    page.get_by_role("link", name="Last day").click()
    expect(page.get_by_role("link", name="Last day")).to_have_attribute("aria-current", "true")


stop = threading.Event()
threading.Thread(target=publish, args=[stop], daemon=True).start()
with chromium() as browser:
    audit(browser, "overview", "", watch)
    follow(new_page(browser, java_script_enabled=False))
    for address in ARGUMENTS[1:]:
        audit(browser, address.partition("?")[0], address)
stop.set()
