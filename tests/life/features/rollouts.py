"""An operator sends signed orders, some of which would cut the link or prevent a start.

A harmless order makes the gateways accept one host name, which shows whose settings they run. Each
action ends with one, so that a restored site does not try a harmful order at an unforeseen time.
"""

import http.client
import json
import signal
import subprocess
import time

from .. import waiting
from ..gateways import host_port
from ..registry import Event, Moment, action, checker, feature, hook, trouble
from ..waiting import Broken, NotYet, eventually
from . import fleet, mirror
from .faults import one_or_all, recover
from .trouble import possible

feature("rollouts", 0.3)

NEEDS = "mirror fleet rollouts"
PROMISE = "NeverLockedOut"
# The topic that questions may read.
READABLE = "detail"
FORGED_HOST = "forged.example.com"


@hook(Event.CONFIGURE, needs=NEEDS)
def give_the_site_a_key(life):
    # The site's name, the serial and the host name of the last harmless order.
    life.ordered = None
    life.order_troubles = set()
    # A site keeps looking for orders beyond its budget, which the model does not count.
    if "budget" in life.features:
        return
    for key in "operator", "stranger":
        command = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", life.directory / key]
        subprocess.run(command, check=True)
    life.fleet_settings = {
        "order_keys": str(life.directory / "operator.pub"),
        "orders_may_set": ["http.host_names", "kafka.listen", "mirror.bootstrap", "read", "logs"],
        "readable": [READABLE],
        "confirm_within": "12s",
    }
    life.site.config.get("fleet", {}).update(life.fleet_settings)
    weir_fleet(life, "init")


@action(1.5, needs=NEEDS)
def give_orders(life):
    if not (life.fleet_settings and life.names):
        return
    mirror.wait_for_mirror(life)
    if life.chance(0.3):
        life.order_troubles.add("ORDER REJECTED")
        send(life, f'http.host_names = ["{FORGED_HOST}"]', "stranger")
    if life.chance(0.6):
        order_harm(life)
    order_host_name(life, life.chance(0.4))
    recover(life)


def order_harm(life):
    unused, taken = host_port(life.addresses.take()), host_port(life.centre_address)
    no_link = f'mirror = [{{name = "{life.route["name"]}", bootstrap = ["{unused}"]}}]'
    # The gateway may restart by itself, twice for each trial.
    life.faults += 1
    serial = send(life, life.random.choice([no_link, f'kafka.listen = "{taken}"']))
    if life.chance(0.5):
        kill_soon(life)
    await_end(life, serial, "failed")
    life.epoch_second += 4
    life.faults += 1


def order_host_name(life, with_kill=False):
    host = f"n{life.ledger.next_number()}.example.com"
    serial = send(life, f'http.host_names = ["{host}"]')
    if with_kill:
        kill_soon(life)
    await_end(life, serial, "kept")
    life.ordered = life.names[-1], serial, host


def kill_soon(life):
    time.sleep(life.random.random() * 3)
    gateways = one_or_all(life)
    life.stop(gateways, signal.SIGKILL)
    # Waiting for readiness would race with the restarts that the order causes.
    for gateway in gateways:
        gateway.launch()


def await_end(life, serial, expected):
    def assert_ended():
        for gateway in life.site.gateways:
            gateway.assert_alive()
        orders = reported_orders(life)
        states = [it["state"] for it in orders.get("tried", []) if it["serial"] == serial]
        state = "kept" if orders.get("config") == serial else "".join(states)
        if state != expected:
            kind = Broken if state in ("kept", "failed") else NotYet
            raise kind(f"order {serial} should be {expected}, but the site has {orders}", PROMISE)

    eventually(assert_ended, PROMISE)
    life.start(life.site.gateways)


@checker(PROMISE, Moment.END, needs=NEEDS)
def every_gateway_runs_the_last_good_order(life):
    for gateway in life.site.gateways:
        if accepts(gateway, FORGED_HOST):
            raise Broken(f"{gateway} has obeyed a stranger")
    if not life.ordered:
        return
    name, serial, host = life.ordered
    # A restored site does not find the orders that went to its former name.
    if name != life.names[-1] and life.restores:
        return
    if (orders := reported_orders(life)).get("config") != serial:
        raise NotYet(f"the site should run order {serial}, but reports {orders}")
    if behind := [gateway for gateway in life.site.gateways if not accepts(gateway, host)]:
        raise NotYet(f"{behind} do not run order {serial}")


@trouble(needs=NEEDS)
def a_stranger_has_sent_an_order(life):
    yield from possible(*life.order_troubles)


def send(life, settings, key="operator"):
    life.note(f"the {key} orders {settings}")
    eventually(lambda: reported_orders(life), PROMISE)
    (file := life.directory / "order.toml").write_text(settings)
    options = "--key", life.directory / key, "--config", file, "--site", life.names[-1]
    return json.loads(weir_fleet(life, "apply", *options, "--yes", "--no-wait"))["serial"]


def weir_fleet(life, *arguments):
    address = host_port(life.centre_address)
    return life.site.gateways[0].cli("fleet", *arguments, "--json", "--bootstrap", address).stdout


def reported_orders(life):
    if not (report := fleet.read_rows(life).get(life.names[-1], {}).get("report")):
        raise NotYet("the site does not report")
    return report.get("orders", {})


def accepts(gateway, host):
    connection = http.client.HTTPConnection(*gateway.http, timeout=waiting.patience)
    try:
        connection.request("GET", "/", headers={"Host": host})
        return connection.getresponse().status != http.client.MISDIRECTED_REQUEST
    finally:
        connection.close()
