"""Finds a device, sends it a command and disconnects it. Then, without JavaScript, deletes a session and clears a
retained message."""

from browser import URL, audit, chromium, new_page
from playwright.sync_api import expect


def manage_live(browser):
    page = new_page(browser)
    page.goto(f"{URL}/devices")
    page.get_by_label("Search by client id").fill("dves")
    page.get_by_role("button", name="Show").click()
    expect(page.get_by_role("link", name="zigbee2mqtt")).to_have_count(0)
    page.get_by_role("link", name="DVES_4F21A0").click()
    for text in ["cmnd/tasmotas/#", "tele/plug-1/LWT", "Connection lost", "tele/plug-1/SENSOR", "Power 46"]:
        expect(page.locator("main")).to_contain_text(text)

    page.get_by_label("Topic", exact=True).fill("cmnd/plug-1/Backlog")
    page.get_by_label("Payload").fill("Power ON;\nDelay 10")
    page.get_by_role("button", name="Publish").click()
    expect(page.get_by_role("status")).to_contain_text("of topic sensors")
    expect(page.locator("main")).to_contain_text("In flight: 1")
    audit(browser, "device", "device?id=DVES_4F21A0&ask=delete")

    watching = new_page(browser)
    watching.goto(f"{URL}/devices")
    page.get_by_role("button", name="Disconnect").click()
    expect(page.get_by_role("status")).to_contain_text("Disconnected.")
    expect(watching.get_by_role("row").filter(has_text="DVES_4F21A0")).to_contain_text("by an administrator")
    page.close()
    watching.close()


def manage_without_scripts(browser):
    page = new_page(browser, java_script_enabled=False, viewport={"width": 360, "height": 800})
    page.goto(f"{URL}/devices")
    page.get_by_role("link", name="<script>alert(1)</script>").click()
    expect(page.locator("main")).to_contain_text("Waiting: 1")
    page.get_by_role("link", name="Delete session").click()
    page.get_by_role("button", name="Delete session").click()
    expect(page.locator("main")).to_contain_text("Session deleted by an administrator")

    page.get_by_role("link", name="Devices").click()
    page.get_by_role("link", name="Retained messages").click()
    page.get_by_label("Part of a topic").fill("zigbee2mqtt/+/state")
    page.get_by_role("button", name="Show").click()
    expect(page.locator("main li")).to_have_count(1)
    page.get_by_role("link", name="zigbee2mqtt/bridge/state").click()
    page.get_by_role("link", name="Clear message").click()
    page.get_by_role("button", name="Clear message").click()
    expect(page.get_by_role("status")).to_contain_text("was cleared")


with chromium() as browser:
    audit(browser, "devices", "devices")
    audit(browser, "retained", "retained")
    manage_live(browser)
    manage_without_scripts(browser)
