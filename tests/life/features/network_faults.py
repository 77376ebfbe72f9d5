"""The network between the gateways fails, while devices publish on all sides and move."""

import contextlib
import copy
import glob
import itertools
import random
import signal
import time

from ..clients.field import TOPIC
from ..network import Network, both_ways
from ..registry import Event, action, feature, hook, trouble
from ..waiting import Background, Broken, NotYet
from . import faults
from .local_first import (
    PROMISE,
    SWITCH_PAUSE_SECONDS,
    acked_since,
    assert_hears,
    assert_site_serves,
    devices,
    meters,
    pump,
    soon,
)
from .trouble import Trouble, assert_shown, possible, within_a_minute

feature("acknowledge-alone", 0.6, needs="network")
feature("skewed-clocks", 0.25, needs="network")

SERVING_ALONE = Trouble("SERVING ALONE")
LINK_BROKEN = Trouble("LINK BROKEN")
CLOCKS_DIFFER = Trouble("CLOCKS DIFFER")
HOUR = 3600


@hook(Event.CONFIGURE, needs="network")
def lay_cables(life):
    life.network = Network(life.site.gateways, life.addresses)
    life.site.config["mqtt"] = {"acknowledge_alone": "acknowledge-alone" in life.features}


@hook(Event.CONFIGURE, needs="skewed-clocks")
def skew_a_clock(life):
    if not (libraries := glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")):
        raise Broken("libfaketime is missing: run tests/setup/install faketime")
    gateway = life.random.choice(life.site.gateways)
    gateway.skew_seconds = life.random.choice([-3 * HOUR, 2 * HOUR])
    life.note(f"the clock of {gateway} is off by {gateway.skew_seconds} s")
    gateway.preload(libraries[0], FAKETIME=f"{gateway.skew_seconds:+}", DONT_FAKE_MONOTONIC="1")


@trouble(needs="skewed-clocks")
def clocks_disagree(life):
    yield CLOCKS_DIFFER
    yield from possible("CLOCK")


@action(3, needs="network")
def split_off_one(life):
    gateway = life.some_gateway()
    with traffic(life):
        cut(life, f"cut off {gateway}", isolation(life, gateway))
        live_apart(life, [gateway])


@action(1.5, needs="network")
def split_all(life):
    with traffic(life):
        cut(life, "cut all links", itertools.permutations(life.site.gateways, 2))
        live_apart(life, life.site.gateways)


@action(2, needs="network")
def cut_one_way(life):
    gateway, end = life.some_gateway(), life.random.randrange(2)
    directions = [pair for pair in isolation(life, gateway) if pair[end] is gateway]
    with traffic(life):
        cut(life, f"{gateway} cannot {['send', 'receive'][end]}", directions)
        live_apart(life, [gateway])


@action(2, needs="network")
def break_one_link(life):
    ends = life.random.sample(life.site.gateways, 2)
    directions = both_ways(*ends)[: life.random.choice([1, 2, 2])]
    with traffic(life):
        cut(life, f"break {directions}", directions)
        move_devices(life)
        assert_invisible(life)
        within_a_minute(lambda: assert_shown(life.site.gateways, LINK_BROKEN))


@action(2, needs="network")
def flap(life):
    """Cuts end before, while and after a gateway notices them, and return during its merge."""
    gateway = life.some_gateway()
    with traffic(life):
        for _ in range(3):
            cut(life, f"cut off {gateway} briefly", isolation(life, gateway))
            time.sleep(life.random.choice([0.5, 2, 2.7, 3.5]))
            move_devices(life)
            cut(life, "heal briefly", [])
            time.sleep(life.random.choice([0.1, 0.5, 1, 2]))
            gateway = life.some_gateway() if life.chance(0.3) else gateway


@action(1.5, needs="network")
def change_address(life):
    gateway = life.some_gateway()
    with traffic(life):
        life.note(f"{gateway} gets a new address")
        life.network.change_address(gateway)
        move_devices(life)
        assert_invisible(life)


@action(2, needs="network")
def boot_alone(life):
    """A gateway starts without its site, at times with the records of a cut on its card."""
    gateway, how = life.some_gateway(), life.random.choice(faults.SIGNALS)
    with traffic(life, with_kafka=False):
        if life.chance(0.5):
            cut(life, f"cut off {gateway}", isolation(life, gateway))
            assert_local_control(life, [gateway])
        life.stop([gateway], how)
        life.stops.append((gateway, time.time(), how == signal.SIGKILL))
        cut(life, f"start {gateway} alone", isolation(life, gateway))
        gateway.launch()
        live_apart(life, [gateway])


@contextlib.contextmanager
def traffic(life, with_kafka=True):
    """Keeps the devices and a Kafka producer busy, then heals the network and checks."""
    for sensor in life.sensors:
        sensor.is_active = True
    time.sleep(life.random.uniform(0.3, 0.8))
    life.faults += 1
    # The producer has a generator of its own, so that its timing changes no other choice.
    writer = copy.copy(life)
    writer.random = random.Random(life.random.random())

    def write_during_the_fault():
        time.sleep(0.2)
        if with_kafka:
            faults.write_everywhere(writer)

    with Background(write_during_the_fault):
        yield
        # A later reading would hide a retained value that the merge has wrongly replaced.
        for sensor in life.sensors:
            sensor.is_active = not sensor.roams or life.chance(0.4)
        cut(life, "heal", [])
    healed_at = time.time()
    soon(life, lambda: assert_site_serves(life, life.site.gateways, healed_at))
    for sensor in life.sensors:
        sensor.is_active = False
    soon(life, lambda: assert_whole(life))
    life.note("the site is whole")
    faults.recover(life)


def cut(life, note, directions):
    life.note(note)
    life.network.cut(directions)
    life.cut_at = time.time()
    life.emit(Event.UNSTEADY)


def isolation(life, gateway):
    others = [other for other in life.site.gateways if other is not gateway]
    return [pair for other in others for pair in both_ways(gateway, other)]


def move_devices(life):
    for device in devices(life):
        if device.roams and life.chance(0.6):
            gateway = life.random.choice([g for g in life.site.gateways if g is not device.gateway])
            life.note(f"{device} moves to {gateway}")
            device.move(gateway)


def live_apart(life, lone):
    """Checks a split in which the gateways `lone` have no site."""
    time.sleep(life.random.choice([0, 0.5, 1.5]))
    move_devices(life)
    assert_local_control(life, life.site.gateways)
    move_devices(life)
    flip_switches(life, lone)
    life.lone = lone
    life.emit(Event.APART)
    for gateway in lone:
        soon(life, lambda gateway=gateway: assert_honest_alone(life, gateway))
        within_a_minute(lambda gateway=gateway: assert_cut_is_reported(life, gateway))
    if rest := [gateway for gateway in life.site.gateways if gateway not in lone]:
        soon(life, lambda: assert_site_serves(life, rest, life.cut_at))


def assert_local_control(life, gateways):
    def attempt():
        for gateway in gateways:
            # Without acknowledgements, the other sensors wait with a reading from before the cut.
            count = 3 if "acknowledge-alone" in life.features else 1
            for sensor in meters(life, gateway)[:count]:
                assert_hears(pump(life, gateway), sensor, life.cut_at)

    soon(life, attempt)
    life.note(f"local control works after {time.time() - life.cut_at:.1f} s")


def flip_switches(life, lone):
    """Sets one retained topic on two sides, in either order."""
    topic, first = f"{TOPIC}/valve-{life.faults}", life.random.choice(lone)
    gateways = [first, life.random.choice([g for g in life.site.gateways if g is not first])]
    life.random.shuffle(gateways)
    for gateway in gateways:
        life.note(f"{life.switches[gateway]} sets {topic}")
        switch, since = life.switches[gateway], time.time()
        switch.enqueue(topic)
        soon(life, lambda s=switch, since=since: assert_hears(pump(life, s.gateway), s, since))
        time.sleep(SWITCH_PAUSE_SECONDS)


def assert_honest_alone(life, gateway):
    acknowledges = "acknowledge-alone" in life.features
    for sensor in meters(life, gateway)[1:]:
        acked = acked_since(sensor, life.cut_at)
        if acked and not acknowledges:
            raise Broken(f"{gateway} has no replica, but has acknowledged {acked[0]}", PROMISE)
        if acknowledges and not acked:
            raise NotYet(f"{sensor} gets no acknowledgement: {sensor.pending}")
    for path, expected in ("/readyz", 200 if acknowledges else 503), ("/readyz?site", 503):
        if (status := gateway.request(path)[0]) != expected:
            raise NotYet(f"{gateway} is cut off, and answers {path} with {status}")


def assert_cut_is_reported(life, gateway):
    shown = gateway.api("status")["mqtt"].get("cut") or {}
    acknowledges = "acknowledge-alone" in life.features
    if not shown.get("records") or shown["acknowledges"] != acknowledges:
        raise NotYet(f"{gateway} is cut off and has records, but its status shows {shown}")
    assert_shown([gateway], SERVING_ALONE)


def assert_invisible(life):
    since = time.time()
    soon(life, lambda: assert_site_serves(life, life.site.gateways, since))
    life.note(f"all devices are served after {time.time() - since:.1f} s")
    soon(life, lambda: assert_in_site(life))


def assert_in_site(life):
    for gateway in life.site.gateways:
        status, body = gateway.request("/readyz?site")
        if status != 200:
            raise NotYet(f"{gateway} answers /readyz?site with {status}: {body:.200}")


def assert_gateways_are_whole(life):
    assert_in_site(life)
    for gateway in life.site.gateways:
        if shown := gateway.api("status")["mqtt"].get("cut"):
            raise NotYet(f"{gateway} is ready in its site, but shows the cut {shown}")


def assert_whole(life):
    assert_gateways_are_whole(life)
    for sensor in [*life.sensors, *life.switches.values()]:
        if sensor.pending:
            raise NotYet(f"{sensor} still waits with {sensor.pending}")
