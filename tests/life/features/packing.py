"""Enough readings to be packed, in topics with and without `retention.bytes`."""

import confluent_kafka

from .. import waiting
from ..clients.producers import WireProducer, librdkafka_config
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet
from .topics import create_on_gateways

feature("packing", 0.4)

# These topics are outside the model. The second has a limit that only packed records stay within.
LIMIT_BYTES = 2_000_000
TOPICS = {"bulk-trend": {}, "bulk-recent": {"retention.bytes": LIMIT_BYTES}}
# A little more than one pack holds.
READINGS = 1_500
ROUNDS_MAX = 8


@hook(Event.CONFIGURE)
def prepare_trends(life):
    # The serial number of each acknowledged reading, by topic and offset.
    life.history.trends = {name: {} for name in TOPICS}
    life.trend_readings = 0


@hook(Event.SET_UP, needs="packing")
def create_trends(life):
    # The first transactional producer raises the cluster level, without which nothing is packed.
    WireProducer(life, "packer")
    for name, configs in TOPICS.items():
        create_on_gateways(life, name, 1, configs)


def reading(serial):
    """The key and the value."""
    fields = ",".join(f'"register_{n:02}":{(serial // 50 + n) % 90 / 4}' for n in range(24))
    return f"meter/{serial % 50}".encode(), f'{{"serial":{serial},{fields}}}'.encode()


@action(5, needs="packing")
def add_to_trend(life):
    if life.trend_readings >= ROUNDS_MAX * READINGS:
        return
    name = life.random.choice(sorted(TOPICS))
    life.note(f"write {READINGS} readings to {name}")
    settings = {"enable.idempotence": True, "batch.num.messages": life.random.choice([7, 200])}
    producer = confluent_kafka.Producer(librdkafka_config(life, settings))
    errors, stored = [], life.history.trends[name]

    def on_delivery(serial):
        return lambda error, sent: errors.append(error) if error else stored.update({sent.offset(): serial})

    for serial in range(life.trend_readings, life.trend_readings + READINGS):
        key, value = reading(serial)
        producer.produce(name, value, key, on_delivery=on_delivery(serial))
    life.trend_readings += READINGS
    if producer.flush(waiting.patience) or errors:
        raise Broken(f"{name} does not accept the readings: {errors[:1]}", "Bounded")


@checker("AckedIsDurable", needs="packing")
def packed_readings_are_unchanged(life):
    for name, stored in life.history.trends.items():
        served = life.kafka.read(name, 0)
        if served.end <= max(stored, default=-1):
            raise NotYet(f"{name} ends at {served.end}, before {max(stored)}")
        found = {record.offset: (record.key, record.value) for record in served.records}
        kept = {at: reading(serial) for at, serial in stored.items() if at >= served.start}
        if found != kept:
            offset = min(at for at in found.keys() | kept.keys() if found.get(at) != kept.get(at))
            raise Broken(f"{name} has {found.get(offset)} at {offset}, not {kept.get(offset)}")
        # With their batch headers, readings take less than twice their size.
        is_over = 2 * sum(len(value) for _, value in kept.values()) >= LIMIT_BYTES
        if len(kept) < len(stored) and not (TOPICS[name] and (is_over or life.has_filled_log)):
            raise Broken(f"{name} starts at {served.start}, although it has space for more")


@checker("Bounded", Moment.END, needs="packing")
def old_readings_are_packed(life):
    stored = life.history.trends["bulk-trend"]
    plain_bytes = sum(len(reading(serial)[1]) for serial in stored.values())
    for gateway in life.site.running:
        topics = [topic for topic in gateway.api("status")["topics"] if topic["name"] == "bulk-trend"]
        size = sum(partition["bytes"] for topic in topics for partition in topic["partitions"])
        if size > 800_000 + plain_bytes // 4 and not life.has_filled_log:
            raise NotYet(f"{gateway} keeps {size} bytes for {plain_bytes} bytes of readings")
