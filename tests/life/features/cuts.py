"""A gateway is cut off from its site for a while, as one action among all the others."""

import time

from ..clients.mqtt_wire import MqttConnection
from ..network import Network
from ..registry import Event, action, feature, hook
from ..waiting import eventually, wait_until
from . import faults
from .local_first import PROMISE
from .messages import Publisher
from .network_faults import assert_gateways_are_whole, cut, isolation

feature("cuts", 0.5)

TOPIC = "home/hall/door"


@hook(Event.CONFIGURE, needs="site cuts")
def lay_cables_that_can_be_cut(life):
    life.network = Network(life.site.gateways, life.addresses)


@action(4, needs="site cuts")
def cut_off_a_gateway(life):
    """To the other features' clients, a cut must be no worse than a gateway that hangs."""
    life.check()
    gateway = life.some_gateway()
    life.faults += 1
    life.crash_times.append(time.monotonic())
    cut(life, f"cut off {gateway}", isolation(life, gateway))
    if life.chance(0.7):
        wait_until(lambda: gateway.api("status")["mqtt"].get("cut"), f"{gateway} shows no cut")
        assert_devices_hear_each_other(life, gateway)
        life.lone = [gateway]
        life.emit(Event.APART)
    seconds = life.random.choice([0.2, 1, 2.5])
    with faults.traffic(life):
        time.sleep(seconds)
        cut(life, "heal", [])
        eventually(lambda: assert_gateways_are_whole(life), PROMISE)
        life.crash_times.append(time.monotonic())
    faults.recover(life)


def assert_devices_hear_each_other(life, gateway):
    """The message also enters the model, so the merge must not repeat or misdirect it."""
    inbox = []

    def listen():
        lamp = MqttConnection(gateway.mqtt, 5, inbox)
        lamp.connect(f"lamp-{life.ledger.next_number()}", life.site.admin)
        lamp.subscribe(TOPIC, 0)
        return lamp

    lamp = eventually(listen, PROMISE)
    switch = Publisher(life, gateway=gateway)
    packet = switch.draw(TOPIC, 0)
    switch.finish([packet])
    complaint = f"{gateway} is cut off, and its devices do not hear each other"
    wait_until(lambda: any(arrival.payload == packet[1] for arrival in inbox), complaint, PROMISE)
    lamp.disconnect()
