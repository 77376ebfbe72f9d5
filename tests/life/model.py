"""The model: what the gateways should hold, judging by what they have told their clients.

`History` is the state that a backup captures and a restore rolls back. `Ledger` spans all
histories, because consumers and the centre remember records that a restore has taken away.
"""

import itertools
import time
from dataclasses import dataclass, field

from .waiting import Broken

# The topic that always exists. Long-lived consumers and groups read it, so it is only trimmed.
JOURNAL = "t-journal"
# Tombstones have no value to carry their serial number, so they carry it in this header.
SERIAL_HEADER = "life.serial"


@dataclass(eq=False)
class Record:
    """A record that a client has sent. Its serial number is unique and grows with time."""

    serial: int
    topic: str
    key: bytes | None
    value: bytes | None
    transaction: int | None = None
    sent_at: float = field(default_factory=time.monotonic)
    acked: bool = False
    # A QoS 1 publish that was in flight during a fault may be stored twice.
    may_repeat: bool = False
    # On a site, a retained publish is stored only after its retained copy is durable, so later
    # publishes of its connection with other keys may precede it.
    may_be_overtaken: bool = False
    # Whether an MQTT device has published it while a gateway was killed or frozen.
    is_amid_fault: bool = False
    # The headers that the gateway must add to an MQTT publish.
    provenance: dict = field(default_factory=dict)
    # The headers that a Kafka producer sends.
    extra_headers: tuple = ()

    @property
    def headers(self):
        serial = [(SERIAL_HEADER, b"%d" % self.serial)] if self.value is None else []
        return [*serial, *self.extra_headers]

    @property
    def is_ordered(self):
        """Only acknowledged records have an order, and a repeat may outlive its first copy."""
        return self.acked and not self.may_repeat and not self.may_be_overtaken

    def __deepcopy__(self, memo):
        return self

    def __repr__(self):
        return f"#{self.serial}"


@dataclass
class Partition:
    number: int
    # The offset that DeleteRecords has set.
    start: int = 0
    # Records by offset, including those that have since been deleted.
    log: dict = field(default_factory=dict)


@dataclass
class Topic:
    name: str
    # Distinguishes topics that had the same name at different times.
    uid: int
    partitions: list
    # Set once the topic has had a short retention, or compaction. Neither is ever cleared.
    retention_ms: int | None = None
    compacted: bool = False
    # Whether partitions were added, which moves keys from one partition to another.
    has_grown: bool = False

    @property
    def keeps_everything(self):
        return self.retention_ms is None and not self.compacted


class History:
    """The state that a restore rolls back. Features add attributes for their own state."""

    def __init__(self):
        self.topics = {}
        # "open", "committed" or "aborted", by transaction number.
        self.transactions = {}
        # Records whose offset is unknown, by serial number: MQTT publishes and failed writes.
        self.unplaced = {}
        # Committed offsets by (group, topic, partition), and the same for each open transaction.
        self.offsets = {}
        self.pending_offsets = {}

    def partitions(self):
        return [(t, p) for _, t in sorted(self.topics.items()) for p in t.partitions]

    def records(self):
        placed = {record for _, part in self.partitions() for record in part.log.values()}
        return placed | set(self.unplaced.values())

    def is_committed(self, record):
        number = record.transaction
        return number is None or self.transactions.get(number) == "committed"

    def readable(self, partition):
        """Lists the (offset, record) pairs that `read_committed` shows if none was deleted."""
        found = []
        for offset, record in sorted(partition.log.items()):
            if self.transactions.get(record.transaction) == "open":
                break
            if self.is_committed(record):
                found.append((offset, record))
        return found

    def maybe_readable(self, partition):
        """Adds to `retained` what only an open transaction with deleted records holds back.

        A replica that starts over after the deletion does not know of it, in Kafka as well.
        """
        found = []
        for offset, record in sorted(partition.log.items()):
            if offset < partition.start:
                continue
            if self.transactions.get(record.transaction) == "open":
                break
            if self.is_committed(record):
                found.append((offset, record))
        return found

    def retained(self, partition):
        """Lists the readable records that DeleteRecords has left."""
        return [pair for pair in self.readable(partition) if pair[0] >= partition.start]


class Ledger:
    """Everything that has happened, in any history."""

    def __init__(self):
        self.records = {}
        self.committed_transactions = set()
        # Records that DeleteRecords or the deletion of their topic has removed.
        self.deleted = set()
        # Records that a restore has taken away.
        self.lost = set()
        # Restored records whose topic the lost history had deleted. The centre may get them twice.
        self.revived = set()
        # The uids of topics that have had a short retention, or compaction.
        self.expiring = set()
        self.compacted = set()
        self._numbers = itertools.count(1)

    def next_number(self):
        return next(self._numbers)

    def new_record(self, topic, key, padding=0, tombstone=False, **fields):
        serial = self.next_number()
        value = None if tombstone else b"#%d " % serial + b"x" * padding
        self.records[serial] = Record(serial, topic, key, value, **fields)
        return self.records[serial]

    def identify(self, value, headers=()):
        """Returns the record that a consumer has received."""
        try:
            serial = value.split()[0][1:] if value else dict(headers or ())[SERIAL_HEADER]
            record = self.records[int(serial)]
        except (KeyError, ValueError):
            record = None
        if record is None or record.value != value:
            raise Broken(f"no client has sent the value {value!r:.60}", "CommittedStays")
        return record

    def was_committed(self, record):
        return record.transaction is None or record.transaction in self.committed_transactions

    def may_be_deleted(self, topic, record):
        return record in self.deleted or topic.uid in self.expiring

    def may_be_compacted(self, topic, record, keeps_tombstones=False):
        if topic.uid not in self.compacted:
            return False
        later = (other for other in self.records.values() if other.serial > record.serial)
        return (record.value is None and not keeps_tombstones) or any(
            (other.topic, other.key) == (record.topic, record.key) and self.was_committed(other)
            for other in later
        )
