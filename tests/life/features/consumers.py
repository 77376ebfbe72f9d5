"""Consumer groups that come and go, and two consumers that run for the whole life, even across restores."""

import contextlib
import json

import confluent_kafka

from ..clients.producers import WireProducer, librdkafka_config
from ..clients.wire import GROUP, OFFSET_OUT_OF_RANGE, Rejected, first_partition
from ..model import JOURNAL
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually, wait_until
from .producers import write
from .topics import trim

feature("groups", 0.6)
feature("consumers", 0.7)

SETTINGS = {
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "isolation.level": "read_committed",
    "fetch.wait.max.ms": 200,
    "fetch.error.backoff.ms": 50,
}
# A member that closes while it joins stays in the group until its session times out.
MEMBER_TIMING = {"heartbeat.interval.ms": 200, "session.timeout.ms": 6000}
GROUP_RESOURCE = 32


@hook(Event.CONFIGURE)
def prepare_groups(life):
    life.groups = set()


@action(3, needs="groups")
def read_as_group(life):
    client = life.random.choice(["classic", "consumer", "weir consume"])
    group = life.random.choice(["dashboards", "alarms"])
    read_to_the_end(life, group, client)
    if life.chance(0.3):
        overtake_group(life, group, client)


def read_to_the_end(life, group, client):
    """Reads the journal from the group's committed offsets on."""
    life.check()
    life.note(f"group {group} reads with {client}")
    life.groups.add(group)
    # A member that was left behind could make the group reject another protocol or assignor.
    wait_until(lambda: is_empty(life, group), f"group {group} keeps a member", "Bounded")
    expected, allowed = (
        {
            (partition.number, offset): record
            for partition in life.history.topics[JOURNAL].partitions
            for offset, record in records_of(partition)
            if offset >= life.history.offsets.get((group, JOURNAL, partition.number), 0)
        }
        for records_of in (life.history.retained, life.history.maybe_readable)
    )
    if client == "weir consume":
        received, committed = read_with_cli(life, group)
    else:
        received, committed = read_with_members(life, group, client, expected.keys())
    missing, extra = expected.keys() - received.keys(), received.items() - allowed.items()
    if missing or extra:
        raise Broken(f"{group} missed {sorted(missing)}, and got {extra}", "CommittedStays")
    offsets = life.kafka.committed_offsets(group)
    for key in offsets.keys() | {(group, JOURNAL, number) for number in committed}:
        least = max(committed.get(key[2], 0), life.history.offsets.get(key, 0))
        if offsets.get(key, -1) < least:
            raise Broken(
                f"{group} committed {least} for {key}, but has {offsets}", "CommittedStays"
            )
    life.history.offsets.update(offsets)


def overtake_group(life, group, client):
    """Deletes records that the group has not read, so that its offset is out of range."""
    journal = life.history.topics[JOURNAL]
    for partition in journal.partitions:
        write(life, WireProducer(life), (journal, partition), count=1)
    read_to_the_end(life, group, client)
    for partition in journal.partitions:
        write(life, WireProducer(life), (journal, partition), count=4)
        trim(life, journal, partition, max(partition.log) - 1)
    read_to_the_end(life, group, client)


def is_empty(life, group):
    listed = life.kafka.call((GROUP, group), "ListGroups", 4).groups
    return all(each.group_state == "Empty" for each in listed if each.group_id == group)


def read_with_cli(life, group):
    """Returns the records by (partition, offset), and the offsets that were committed."""
    arguments = ["consume", JOURNAL, "--group", group, "--exit", "--json"]
    # A committed offset must lead to the surviving records even if its own record is deleted.
    if any((group, JOURNAL, number) not in life.history.offsets for number in (0, 1)):
        arguments.append("--from-beginning")
    done = life.some_gateway().cli(*arguments, login=life.site.admin, check=False)
    # The coordinator may move just as the command, having committed, leaves the group.
    if done.returncode and "leaving group" not in done.stderr:
        raise Broken(f"`weir consume` failed: {done.stderr}")
    lines = done.stdout.splitlines()
    received = {
        (line["partition"], line["offset"]): life.ledger.identify(line["value"].encode())
        for line in map(json.loads, lines)
    }
    return received, {partition: offset + 1 for partition, offset in sorted(received)}


def read_with_members(life, group, protocol, expected):
    """Does the same with librdkafka. A second member may join in the middle."""
    settings = SETTINGS | {"group.id": group, "group.protocol": protocol}
    if protocol == "classic":
        strategy = life.random.choice(["range", "cooperative-sticky"])
        settings |= MEMBER_TIMING | {"partition.assignment.strategy": strategy}
    else:
        configure_group(life, group)
    members, received, committed, count = [], {}, {}, len(expected)
    second_joins_at = count // 2 if life.chance(0.4) else None

    def poll():
        if not members or len(members) == 1 and 0 < (second_joins_at or 0) <= len(received):
            members.append(confluent_kafka.Consumer(librdkafka_config(life, settings)))
            members[-1].subscribe([JOURNAL])
        for member in members:
            messages = [m for m in member.consume(count // 3 + 1, 0.02) if not m.error()]
            for message in messages:
                received[message.partition(), message.offset()] = identify(life, message)
            # A commit fails during a rebalance; the records are then delivered again.
            with contextlib.suppress(confluent_kafka.KafkaException):
                for done in member.commit(asynchronous=False) if messages else []:
                    if not done.error and done.offset >= 0:
                        committed[done.partition] = done.offset
        if missing := expected - received.keys():
            raise NotYet(f"{group} lacks {len(missing)} of {count} records")

    if count:
        eventually(poll, "CommittedStays")
    for member in members:
        member.close()
    return received, committed


def configure_group(life, group):
    """With the consumer protocol, the coordinator sets the timing of the members."""
    configs = [{"name": f"consumer.{k}", "value": str(v)} for k, v in MEMBER_TIMING.items()]
    resources = [{"resource_type": GROUP_RESOURCE, "resource_name": group, "configs": configs}]
    api = "IncrementalAlterConfigs"
    life.kafka.call(None, api, 1, lambda response: response.responses[0], resources=resources)


def identify(life, message):
    return life.ledger.identify(message.value(), message.headers())


class EpochConsumer:
    """Reads one partition only when polled, and detects truncation as Java's does (KIP-320)."""

    def __init__(self, life, partition):
        self._life = life
        self._partition = partition
        self._offset = None
        self._epoch = None

    def __repr__(self):
        return f"the consumer that checks leader epochs (at offset {self._offset})"

    def poll(self):
        if self._offset is not None:
            self._rewind_if_truncated()
        try:
            contents = self._life.kafka.read(JOURNAL, self._partition, self._offset)
        except Rejected as rejected:
            if rejected.code != OFFSET_OUT_OF_RANGE:
                raise
            self._offset = None
            return self.poll()
        records = [stored for stored in contents.records if stored.committed]
        if records:
            self._offset, self._epoch = records[-1].offset + 1, records[-1].leader_epoch
        return [self._life.ledger.identify(stored.value) for stored in records]

    def _rewind_if_truncated(self):
        partitions = [{"partition": self._partition, "leader_epoch": self._epoch}]
        fields = {"replica_id": -1, "topics": [{"topic": JOURNAL, "partitions": partitions}]}
        target = JOURNAL, self._partition
        found = self._life.kafka.call(target, "OffsetForLeaderEpoch", 3, first_partition, **fields)
        if found.end_offset < self._offset:
            self._life.note(f"{self} learns that its epoch ends at {found.end_offset}")
            self._offset = found.end_offset if found.end_offset >= 0 else None
            self._epoch = found.leader_epoch


class LibrdkafkaConsumer:
    """Fetches one partition in the background all the time."""

    def __init__(self, life, partition):
        self._life = life
        settings = SETTINGS | {"group.id": "never-commits"}
        self._client = confluent_kafka.Consumer(librdkafka_config(life, settings))
        start = confluent_kafka.OFFSET_BEGINNING
        self._client.assign([confluent_kafka.TopicPartition(JOURNAL, partition, start)])

    def __repr__(self):
        return "the librdkafka consumer"

    def poll(self):
        return [identify(self._life, m) for m in self._client.consume(10_000, 0) if not m.error()]


@hook(Event.SET_UP, needs="consumers")
def start_long_lived_consumers(life):
    life.consumers = [
        (kind(life, partition), partition, set())
        for partition in (0, 1)
        for kind in (EpochConsumer, LibrdkafkaConsumer)
    ]


@action(4, needs="consumers")
def consume(life):
    life.note("the long-lived consumers catch up")
    eventually(lambda: consumers_skip_nothing(life), "CommittedStays")


@hook(Event.CARDS_LOST, needs="consumers")
def drain_prefetched_records(life):
    """When librdkafka 2.16 detects a truncation, it drops records that were not polled yet."""
    for consumer, _, received in life.consumers:
        if isinstance(consumer, LibrdkafkaConsumer):
            poll_once(life, consumer, received)


def poll_once(life, consumer, received):
    for record in consumer.poll():
        if not life.ledger.was_committed(record):
            raise Broken(f"{consumer} got {record}, which is uncommitted", "CommittedStays")
        if record in received and not life.restores:
            raise Broken(f"{consumer} got {record} twice", "OrderKept")
        received.add(record)


@checker("CommittedStays", Moment.END, needs="consumers")
def consumers_skip_nothing(life):
    for consumer, number, received in life.consumers:
        poll_once(life, consumer, received)
        expected = life.history.retained(life.history.topics[JOURNAL].partitions[number])
        # A record that was deleted in a lost history may lie before the consumer's position.
        missing = [p for p in expected if p[1] not in received and p[1] not in life.ledger.deleted]
        if missing:
            raise NotYet(f"{consumer} skipped {len(missing)} of {JOURNAL}-{number}: {missing[:3]}")
