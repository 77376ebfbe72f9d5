"""Deliberate violations of what `weir fleet` must show."""

import json

from .features import fleet, questions, rollouts
from .gateways import Site
from .waiting import wait_until


def start_a_second_card(life):
    twin = Site("twin", 1, life.options.weir, life.directory, life.addresses)
    twin.config["fleet"] = life.site.config["fleet"]
    twin.config["mirror"] = [life.route | {"topics": ["none"]}]
    twin.start(twin.gateways)
    wait_until(lambda: is_shown_as(life, "conflict"), "the second card is not noticed")


def stop_reporting(life):
    wait_until(lambda: fleet.read_rows(life), "the site does not report")
    del life.site.config["fleet"]
    life.site.reload()
    wait_until(lambda: is_shown_as(life, "silent"), "the site does not fall silent")


def withdraw_a_permission(life):
    rollouts.order_host_name(life)
    life.site.config["fleet"]["orders_may_set"] = []
    life.site.reload()
    gateway, host = life.site.gateways[0], life.ordered[2]
    wait_until(lambda: not rollouts.accepts(gateway, host), "the order stays in use")


def repeat_a_pulled_record(life):
    questions.ask_from_the_centre(life)
    (topic, serial), values = next(iter(life.pulls.items()))
    record = "--header", f"weir.pull={serial}", "--value", json.dumps(values[0])
    life.centre_site.gateways[0].cli("produce", topic, *record)


def is_shown_as(life, kind):
    return any(kind in fleet.kinds(row) for row in fleet.read_rows(life).values())


BY_NAME = {
    "NeverLockedOut": (withdraw_a_permission, {"mirror", "fleet", "rollouts"}),
    "UpstreamExactlyOnce/pull": (repeat_a_pulled_record, {"mirror", "fleet", "rollouts"}),
    "FleetSeesTheTruth/conflict": (start_a_second_card, {"mirror", "fleet"}),
    "FleetSeesTheTruth/silent": (stop_reporting, {"mirror", "fleet"}),
}
