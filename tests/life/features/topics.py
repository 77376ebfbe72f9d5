"""Topics are created, grown, reconfigured, trimmed and deleted."""

from ..clients.wire import UNKNOWN_TOPIC_OR_PARTITION, Rejected, first_partition, raise_for
from ..model import JOURNAL, Partition, Topic
from ..registry import Event, action, feature, hook
from ..waiting import NotYet, eventually

feature("retention", 0.5)
feature("compaction", 0.5)
feature("provisioning", 0.1)

NAMES = ["t-a", "t-b", "t-c"]
PARTITIONS_MAX = 3
RETENTION_MS = 1500
COMPACTION = {
    "cleanup.policy": "compact",
    "min.cleanable.dirty.ratio": 0.01,
    "max.compaction.lag.ms": 500,
    "segment.ms": 500,
    "delete.retention.ms": 1000,
}
TOPIC_ALREADY_EXISTS, INVALID_PARTITIONS = 36, 37


@hook(Event.CONFIGURE)
def keep_records_by_default(life):
    # An aged log wraps only if no retention is set, and then takes from its largest topic.
    if "aged" not in life.features:
        life.site.config["topic_defaults"] = {"retention.ms": -1}


@hook(Event.SET_UP)
def create_first_topics(life):
    for name in JOURNAL, NAMES[0]:
        create_on_gateways(life, name, 2)
        add_to_model(life, name, 2)


@hook(Event.SET_UP, needs="provisioning")
def create_the_default_topic(life):
    """A provisioning script may create `sensors` before the first reading arrives.

    Only a standalone gateway allows this; a site keeps the topic that it has created itself.
    """
    if "site" in life.features:
        return
    life.note("create sensors")
    life.some_gateway().cli("topic", "create", "sensors", "-p", 2, login=life.site.admin)


@action(4)
def create_topic(life, name=None):
    name = name or life.random.choice(NAMES)
    if name in life.history.topics:
        return
    count = life.random.randint(1, 2)
    topic = add_to_model(life, name, count)
    configs = draw_policy(life, topic)
    life.note(f"create {name} with {count} partitions {configs}")
    create_on_gateways(life, name, count, configs)


@action(2)
def alter_topic(life):
    topic = changeable_topic(life)
    if not topic or not topic.keeps_everything:
        return
    life.check()
    if configs := draw_policy(life, topic):
        life.note(f"alter {topic.name} {configs}")
        settings = [word for k, v in configs.items() for word in ("--config", f"{k}={v}")]
        life.some_gateway().cli("topic", "alter", topic.name, *settings, login=life.site.admin)


@action(1)
def add_partition(life):
    topic = changeable_topic(life)
    if not topic or len(topic.partitions) == PARTITIONS_MAX:
        return
    count = len(topic.partitions) + 1
    life.note(f"grow {topic.name} to {count} partitions")
    topics = [{"name": topic.name, "count": count, "assignments": None}]
    administer(life, "CreatePartitions", 2, "results", INVALID_PARTITIONS, topics=topics)
    topic.partitions.append(Partition(count - 1))
    topic.has_grown = True
    life.topic_changes[topic.name] += 1
    wait_for_partitions(life, topic.name, count)


@action(1.5)
def delete_topic(life):
    topic = changeable_topic(life)
    if not topic:
        return
    name, history = topic.name, life.history
    life.check()
    life.note(f"delete {name}")
    administer(life, "DeleteTopics", 4, "responses", UNKNOWN_TOPIC_OR_PARTITION, topic_names=[name])
    del history.topics[name]
    life.topic_changes[name] += 1
    for partition in topic.partitions:
        life.ledger.deleted.update(partition.log.values())
    history.unplaced = {n: r for n, r in history.unplaced.items() if r.topic != name}
    for offsets in history.offsets, *history.pending_offsets.values():
        for key in [key for key in offsets if key[1] == name]:
            del offsets[key]
    wait_for_partitions(life, name, 0)
    if name in NAMES and life.chance(0.6):
        create_topic(life, name)


@action(3, during_outage=True)
def delete_records(life):
    candidates = trimmable(life)
    if candidates:
        topic, partition = life.random.choice(candidates)
        trim(life, topic, partition, life.random.randint(partition.start, max(partition.log) + 1))


def trimmable(life):
    # An acknowledged publish must first be found by a survey.
    unsurveyed = {record.topic for record in life.history.unplaced.values() if record.acked}
    return [
        (topic, partition)
        for topic, partition in life.history.partitions()
        if topic.keeps_everything and topic.name not in unsurveyed
        if max(partition.log, default=-1) >= partition.start
    ]


def trim(life, topic, partition, offset):
    """Deletes the records before an offset, or all records for -1."""
    life.note(f"delete the records of {topic.name}-{partition.number} before {offset}")
    partitions = [{"partition_index": partition.number, "offset": offset}]
    fields = {"topics": [{"name": topic.name, "partitions": partitions}], "timeout_ms": 20_000}
    target = topic.name, partition.number
    result = life.kafka.call(target, "DeleteRecords", 1, first_partition, **fields)
    partition.start = result.low_watermark if offset < 0 else offset
    life.ledger.deleted.update(r for at, r in partition.log.items() if at < partition.start)


def changeable_topic(life):
    topics = [topic for name, topic in sorted(life.history.topics.items()) if name != JOURNAL]
    return life.random.choice(topics) if topics else None


def draw_policy(life, topic):
    """Chooses retention, compaction or neither for a topic, and returns its configs."""
    policy = life.random.choice(["keep", *sorted({"retention", "compaction"} & life.features) * 2])
    if policy == "retention":
        topic.retention_ms = RETENTION_MS
        life.ledger.expiring.add(topic.uid)
        return {"retention.ms": RETENTION_MS}
    if policy == "compaction":
        topic.compacted = True
        life.ledger.compacted.add(topic.uid)
        return COMPACTION
    return {}


def add_to_model(life, name, count):
    partitions = [Partition(number) for number in range(count)]
    life.history.topics[name] = Topic(name, life.ledger.next_number(), partitions)
    return life.history.topics[name]


def create_on_gateways(life, name, count, configs=None):
    topic = {
        "name": name,
        "num_partitions": count,
        "replication_factor": -1,
        "configs": [{"name": key, "value": str(value)} for key, value in (configs or {}).items()],
    }
    administer(life, "CreateTopics", 5, "topics", TOPIC_ALREADY_EXISTS, topics=[topic])
    wait_for_partitions(life, name, count)


def administer(life, api, version, results, already_done, **fields):
    """Sends a request for the controller. Only a retry may get the error `already_done`."""
    attempts = 0

    def attempt():
        nonlocal attempts
        attempts += 1
        address = life.site.running[attempts % len(life.site.running)].kafka
        response = life.kafka.call_at(address, api, version, timeout_ms=20_000, **fields)
        code = getattr(response, results)[0].error_code
        if code != already_done:
            raise_for(code, api)
        elif attempts == 1:
            raise Rejected(api, code)

    eventually(attempt, "Bounded")


def wait_for_partitions(life, name, count):
    def assert_known_everywhere():
        for gateway in life.site.running:
            found = len(life.kafka.metadata([name], gateway.kafka).topics[0].partitions)
            if found != count:
                raise NotYet(f"{gateway} lists {found} partitions of {name}, not {count}")

    eventually(assert_known_everywhere)
