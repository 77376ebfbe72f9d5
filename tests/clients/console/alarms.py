"""Finds a raised alarm on the overview and on its own page. alarms.rs has made the freezer too warm."""

from browser import audit, chromium
from playwright.sync_api import expect


def find_alarm(page):
    row = page.get_by_role("region", name="Raised alarms").get_by_role("row").filter(has_text="walk-in")
    expect(row).to_contain_text("temperature=-9.5")
    expect(page.get_by_role("link", name="1 alarm is raised")).to_be_visible()


with chromium() as browser:
    audit(browser, "overview", "", find_alarm)
    audit(browser, "alarms", "alarms", find_alarm)
