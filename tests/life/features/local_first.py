"""The devices of a life with network faults, and the checkers of LocalFirst.

These devices have a topic and a model of their own, because a cut lawfully breaks what Complete
requires: a message that a newer one has overtaken is stored, but not delivered.
"""

from collections import Counter, defaultdict

from ..clients.field import GONE, TOPIC, Listener, Sensor, clock
from ..clients.mqtt_wire import MqttConnection
from ..registry import Event, checker, feature, hook
from ..waiting import Broken, NotYet, eventually
from .topics import wait_for_partitions

# Only `--network` enables it.
feature("network", 0)

PROMISE = "LocalFirst"
PARTITIONS = 2
# Time in which clients must be served again. It allows for a busy machine, but not for the
# timeout of a silent connection.
SECONDS_MAX = 30
# The error of a gateway's estimate of the site's clock.
CLOCK_ERROR_SECONDS = 1
# More than the error of a gateway's estimate of the site's clock, so that one value is the newest.
SWITCH_PAUSE_SECONDS = 0.7
# QoS 0 readings are flushed lazily, so a kill may take the latest ones.
UNFLUSHED_SECONDS = 10


@hook(Event.CONFIGURE, needs="network")
def configure_field(life):
    rule = {"filter": f"{TOPIC}/#", "topic": TOPIC, "key": "{topic}", "partitions": PARTITIONS}
    life.site.config.setdefault("mqtt.rule", []).append(rule)
    # Readings by payload.
    life.readings = {}
    # The gateway and the time of each stop, and whether it was a kill.
    life.stops = []


@hook(Event.READY, needs="network")
def connect_devices(life):
    gateways = life.site.gateways
    wait_for_partitions(life, TOPIC, PARTITIONS)
    life.listeners = [Listener(life, f"pump-{g.node}", g) for g in gateways]
    life.listeners.append(Listener(life, "tablet", life.some_gateway(), roams=True))
    life.sensors = [
        Sensor(life, f"meter-{g.node}-qos{qos}", g, qos) for g in gateways for qos in (0, 1, 2)
    ]
    life.sensors += [
        Sensor(life, f"cart-qos{qos}", life.some_gateway(), qos, roams=True, retains=qos == 2)
        for qos in (0, 1, 2)
    ]
    # A resent QoS 1 message may rightly replace a later value, so switches do not use that level.
    life.switches = {
        g: Sensor(life, f"switch-{g.node}", g, life.random.choice([0, 2]), retains=True)
        for g in gateways
    }
    for device in devices(life):
        device.start()

    def assert_subscribed():
        if not all(listener.is_subscribed for listener in life.listeners):
            raise NotYet("a subscriber gets no SUBACK")

    soon(life, assert_subscribed)
    for sensor in life.sensors:
        sensor.enqueue()
    soon(life, lambda: assert_site_serves(life, gateways, since=0))


def devices(life):
    return [*life.listeners, *life.sensors, *life.switches.values()]


def soon(life, attempt):
    def guarded():
        devices_are_served(life)
        return attempt()

    return eventually(guarded, PROMISE, SECONDS_MAX)


def meters(life, gateway):
    """Lists the sensors that stay at a gateway, by QoS."""
    return [sensor for sensor in life.sensors if sensor.gateway is gateway and not sensor.roams]


def pump(life, gateway):
    return life.listeners[gateway.node - 1]


def assert_hears(listener, sensor, since):
    if not any(r.sent_at > since and r in listener.heard for r in list(sensor.readings)):
        raise NotYet(f"{listener} hears nothing that {sensor} has sent since {clock(since)}")


def acked_since(sensor, since):
    return [r for r in list(sensor.readings) if r.sent_at > since and r.is_acked]


def assert_site_serves(life, gateways, since):
    """Requires that these gateways acknowledge readings and pass them to each other."""
    for sensor in [sensor for gateway in gateways for sensor in meters(life, gateway)]:
        if sensor.qos and not acked_since(sensor, since):
            raise NotYet(f"{sensor} gets no acknowledgement: {sensor.pending}")
        for gateway in gateways:
            assert_hears(pump(life, gateway), sensor, since)


@checker(PROMISE, needs="network")
def devices_are_served(life):
    for gateway in life.site.running:
        gateway.assert_alive()
    for device in devices(life):
        if device.error:
            raise Broken(f"{device} has failed: {device.error!r}", PROMISE)


@checker(PROMISE, needs="network")
def readings_are_stored_once_with_their_time(life):
    life.stored_readings = stored = []
    stamps = []
    for partition in range(PARTITIONS):
        for record in life.kafka.read(TOPIC, partition).records:
            if record.value in life.readings:
                stored.append(life.readings[record.value])
                stamps.append(record.timestamp_ms / 1000)
            elif record.value != GONE:
                raise Broken(f"no device has sent {record.value!r:.60}")
    copies = Counter(stored)
    for reading, count in copies.items():
        if count > reading.copies_max:
            raise Broken(f"{reading} is stored {count} times")
    for reading, stamp in zip(stored, stamps):
        assert_original_time(reading, stamp)
    readings = list(life.readings.values())
    if missing := [r for r in readings if r not in copies and must_be_stored(life, r)]:
        raise NotYet(f"{len(missing)} readings are not stored, such as {missing[:3]}")


def must_be_stored(life, reading):
    if reading.sensor.qos or not reading.sends:
        return reading.is_acked
    gateway, sent_at = reading.sends[0]
    return gateway in reading.heard_at and not any(
        stopped is gateway and is_kill and 0 < at - sent_at < UNFLUSHED_SECONDS
        for stopped, at, is_kill in life.stops
    )


def assert_original_time(reading, stamp):
    """The time lies between the publish and its first effect, by the site's clock."""
    latest = min([reading.acked_at, *reading.heard_at.values()])
    if len(reading.sends) > 1:
        latest = reading.acked_at
    earliest, latest = reading.sent_at - CLOCK_ERROR_SECONDS, latest + CLOCK_ERROR_SECONDS
    if not earliest <= stamp <= latest:
        raise Broken(f"{reading} is stored with the time {clock(stamp)}")


@checker(PROMISE, needs="network")
def the_past_does_not_follow_the_present(life):
    """Only MQTT's own repeats may come after a newer message of the same client and topic."""
    for listener in life.listeners:
        newest, copies, connections = {}, Counter(), defaultdict(set)
        # A session that moves or restarts continues from a copy, which may be behind.
        may_rewind = listener.roams or any(stop[0] is listener.gateway for stop in life.stops)
        for reading, connection in list(listener.arrivals):
            copies[reading, connection] += 1
            connections[reading].add(connection)
            is_repeat = copies[reading, connection] > 1 or len(connections[reading]) > 1
            is_redelivered = len(connections[reading]) > 1
            if copies[reading, connection] > reading.copies_max or (
                is_redelivered and reading.sensor.qos != 1 and not may_rewind
            ):
                raise Broken(f"{listener} has received {reading} too often")
            sequence = reading.sensor, reading.topic, listener.roams and connection
            newer = newest.setdefault(sequence, reading)
            if newer.number <= reading.number:
                newest[sequence] = reading
            elif not is_repeat:
                raise Broken(f"{listener} has received {reading} after the newer {newer}")


@checker(PROMISE, needs="network")
def readings_keep_their_order_at_each_gateway(life):
    newest = {}
    for reading in dict.fromkeys(life.stored_readings):
        gateways = {gateway for gateway, _ in reading.sends}
        if len(gateways) == 1:
            sequence = reading.sensor, reading.topic, *gateways
            if (newer := newest.get(sequence, reading)).number > reading.number:
                raise Broken(f"{reading} is stored after {newer}")
            newest[sequence] = reading


@checker(PROMISE, needs="network")
def subscribers_get_what_nothing_has_overtaken(life):
    """Nothing overtakes the readings of a sensor that stays at its gateway."""
    for gateway in life.site.gateways:
        listener = pump(life, gateway)
        for sensor in [sensor for sensor in life.sensors if not sensor.roams]:
            if missed := [r for r in acked_since(sensor, 0) if r not in listener.heard]:
                raise NotYet(f"{listener} misses {len(missed)} readings, such as {missed[:3]}")


@checker(PROMISE, needs="network")
def retained_values_are_the_newest(life):
    retained = [reading for reading in life.stored_readings if reading.sensor.retains]
    newest = {r.topic: r for r in sorted(retained, key=lambda r: (r.sent_at, r.number))}
    for gateway in life.site.gateways:
        found = retained_values(gateway, newest)
        for topic, reading in newest.items():
            if found.get(topic) != reading.payload:
                raise NotYet(f"{gateway} retains {found.get(topic)} instead of {reading}")


def retained_values(gateway, topics):
    inbox = []
    connection = MqttConnection(gateway.mqtt, 5, inbox)

    def collect():
        found = {arrival.topic: arrival.payload for arrival in list(inbox) if arrival.retain}
        if missing := set(topics) - set(found):
            raise NotYet(f"{gateway} retains nothing for {sorted(missing)}")
        return found

    try:
        connection.connect(f"inspector-{gateway.node}")
        connection.subscribe(f"{TOPIC}/#", 0)
        return eventually(collect, PROMISE, SECONDS_MAX)
    finally:
        connection.vanish()
