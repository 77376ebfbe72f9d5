"""Explores a sensor's page and its chart. The arguments are the gateway's Kafka and MQTT addresses."""

import json
import math
import os
import re
import time
from urllib.parse import quote

from browser import ARGUMENTS, FOLDER, URL, audit, chromium, expect, new_page
from confluent_kafka import Producer
from paho.mqtt import publish

NOW, PLUG, DOOR = int(time.time() * 1000), "tele/washer/SENSOR", "zigbee2mqtt/Front door"
HOSTILE = "<img src=x onerror=alert(1)>\u202e\x1b[31m" + "W" * 400
PINCH = """target => {
    const { left, width } = target.getBoundingClientRect();
    for (const [type, ...places] of [["touchstart", 0.4, 0.6], ["touchmove", 0.2, 0.8]]) {
        const touch = (place, identifier) => new Touch({ identifier, target, clientX: left + place * width });
        target.dispatchEvent(new TouchEvent(type, { targetTouches: places.map(touch) }));
    }
}"""


def address(name):
    return f"sensor?topic=sensors&name={quote(name, safe='')}"


def plug(power):
    energy = {"TotalStartTime": "2026-01-04T18:21:07", "Total": 412.337, "Yesterday": 1.204, "Today": 0.871,
              "Power": power, "Factor": 0.93, "Voltage": 231, "Current": round(power / 231, 3)}
    return json.dumps({"Time": "2026-11-21T10:05:34", "ENERGY": energy}, separators=(",", ":"))


def report(name, payload):
    host, port = ARGUMENTS[1].split(":")
    publish.single(name, payload, qos=1, hostname=host, port=int(port))


def fill():
    report("tank/level", "4711")
    producer = Producer({"bootstrap.servers": ARGUMENTS[0]})

    def send(name, payload, minutes):
        producer.produce("sensors", payload, name, timestamp=NOW - minutes * 60_000, headers={"mqtt.topic": name})

    for age in range(1200, 0, -5):
        if not 500 < age < 700 or age == 600:
            send(PLUG, plug(2150 if age == 300 else round(400 + 300 * math.sin(age / 70))), age)
    send(PLUG + "2", plug(99999), 1)
    for at in range(8):
        door = {"battery": 91, "contact": at % 2 == 0, "linkquality": 87, "voltage": 2985}
        send(DOOR, json.dumps(door), 5 * 1440 + at * 50 + at % 2 * 20)
    send(HOSTILE, json.dumps({"<script>alert(1)</script>" + "W" * 150: 1e99, "x": "y" * 70_000}), 1)
    assert producer.flush(120) == 0


def without_javascript(browser):
    page = new_page(browser, java_script_enabled=False)

    def finish():
        while page.get_by_text("Still searching").count():
            page.get_by_role("link", name="Continue").click()

    page.goto(f"{URL}/{address(PLUG)}")
    finish()
    expect(page.locator("#records h3")).to_contain_text("202 records")
    expect(page.locator(".summary")).to_contain_text("Maximum 2150")
    export = page.get_by_role("link", name="Save as JSON").get_attribute("href")
    assert len(page.request.get(f"{URL}/{export}").text().splitlines()) == 202
    page.get_by_role("link", name="Hour").click()
    page.get_by_role("link", name="ENERGY.Voltage").click()
    finish()
    expect(page.locator("#records tbody tr")).to_have_count(13)
    expect(page.locator("#latest")).to_have_text("231")
    page.close()


def with_javascript(browser):
    page, errors = new_page(browser, timezone_id="Asia/Kolkata", locale="en-GB", has_touch=True), []
    page.on("pageerror", lambda error: errors.append(error))
    page.goto(f"{URL}/{address(PLUG)}")
    expect(page.locator("#records h3")).to_contain_text("202 records")
    expect(page.get_by_text("Still searching")).to_have_count(0)
    chart, readout = page.get_by_role("slider", name="ENERGY.Power over time"), page.locator(".readout")
    reset, detail = page.get_by_role("button", name="Reset zoom"), page.get_by_role("link", name="Open this range")
    chart.press("Home")
    expect(readout).to_contain_text(time.strftime("%H:%M:%S", time.gmtime(NOW // 1000 - 1200 * 60 + 19_800)))
    chart.press("+")
    zoomed = detail.get_attribute("href")

    # A new reading changes the chart, but neither its zoom nor the focus.
    report(PLUG, plug(1234))
    expect(page.locator("#latest")).to_have_text("1234")
    expect(chart).to_have_attribute("aria-valuemax", "202")
    expect(chart).to_be_focused()
    page.emulate_media(color_scheme="dark")
    page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
    assert detail.get_attribute("href") == zoomed
    reset.click()
    expect(reset).to_be_hidden()

    box = chart.bounding_box()
    chart.tap(position={"x": box["width"] / 2, "y": 20})
    expect(chart).to_have_attribute("aria-valuetext", re.compile(r"ENERGY\.Power \d"))
    box = chart.bounding_box()
    page.mouse.move(box["x"] + box["width"] * 0.7, box["y"] + 20)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] * 0.8, box["y"] + 20, steps=2)
    page.mouse.up()
    detail.click()
    expect(page.locator("#records h3")).to_contain_text("before")
    expect(page.locator(".summary")).to_contain_text("Maximum 2150")

    page.get_by_label("Auto-refresh").uncheck()
    expect(chart).to_be_visible()
    chart.evaluate(PINCH)
    expect(reset).to_be_visible()
    lines = [{"label": "sent", "values": [0, 9000, 1536]}, {"label": "waiting", "values": [7000, 500, None]}]
    data = json.dumps({"unit": "bytes", "times": [NOW - 600_000, NOW - 300_000, NOW], "lines": lines})
    page.locator("[data-chart]").evaluate("(it, data) => { it.dataset.chart = data; drawChart(it); }", data)
    expect(chart).to_have_attribute("aria-valuetext", re.compile("sent 1.5 KiB, waiting no data"))
    page.locator("figure").screenshot(path=FOLDER / "bytes.png")

    # uPlot empties an element when it is destroyed.
    page.locator("[data-chart]").evaluate("""async element => {
        element.remove();
        while (element.querySelector("canvas")) await new Promise(requestAnimationFrame);
    }""")
    assert not errors, errors
    page.close()


def drawn(page):
    expect(page.get_by_role("slider")).to_be_visible()


fill()
with chromium() as browser:
    without_javascript(browser)
    with_javascript(browser)
    audit(browser, "hour", address(PLUG) + "&range=hour", drawn)
    if os.environ.get("WEIR_TESTS_LONG"):
        for picture, name in ("plug", PLUG), ("door", DOOR), ("number", "tank/level"), ("hostile", HOSTILE):
            audit(browser, picture, address(name), drawn)
