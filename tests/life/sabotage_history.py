"""Deliberate violations of HistoryKept."""

from dataclasses import replace

from . import aging
from .aging import LARGE, METER
from .features import topics
from .model import Partition, Topic


def lose_a_third(life):
    trim(life, LARGE, life.aged.start + (LARGE.count - life.aged.start) // 3)


def lose_a_reading_of_the_meter(life):
    trim(life, METER, 1)


def change_the_meter(life):
    """The topic is replaced with one that has the same offsets and other values."""
    life.some_gateway().cli("topic", "delete", METER.topic)
    topics.create_on_gateways(life, METER.topic, 1)
    forged = replace(METER, fields=METER.fields + 1)
    aging.produce(aging.new_producer(life.site), forged, range(METER.count), life.aged.began_at)


def trim(life, series, offset):
    topics.trim(life, Topic(series.topic, 0, []), Partition(0), offset)


BY_NAME = {
    "HistoryKept/lost": (lose_a_third, {"aged"}),
    "HistoryKept/meter": (lose_a_reading_of_the_meter, {"aged"}),
    "HistoryKept/changed": (change_the_meter, {"aged"}),
}
