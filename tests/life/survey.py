"""Reads every partition of the model from the gateways, for the checkers to compare."""

from dataclasses import dataclass

from .clients.wire import Contents
from .model import Partition, Topic


@dataclass
class View:
    """A partition as the model has it and as its leader serves it."""

    topic: Topic
    partition: Partition
    served: Contents
    # The model's record for each offset served.
    records: dict

    def __str__(self):
        return f"{self.topic.name}-{self.partition.number}"


def take(life):
    views = []
    for topic, partition in life.history.partitions():
        served = life.kafka.read(topic.name, partition.number)
        records = {r.offset: life.ledger.identify(r.value, r.headers) for r in served.records}
        views.append(View(topic, partition, served, records))
        _place(life, topic, partition, records)
    return views


def _place(life, topic, partition, records):
    """Enters the offsets of records whose producers were not told them."""
    # A gateway may learn of added partitions between a publish and its repeat, as when it restarts.
    homes = topic.partitions if topic.has_grown else [partition]
    for offset, record in records.items():
        if offset in partition.log:
            continue
        if life.history.unplaced.pop(record.serial, None):
            partition.log[offset] = record
        elif record.may_repeat and any(record in home.log.values() for home in homes):
            partition.log[offset] = record
