#!/usr/bin/env python3
"""Fills a store through real clients, or reads it back and prints its contents as JSON.

    released.py fill BOOTSTRAP MQTT_PORT TURN
    released.py read BOOTSTRAP
"""
import hashlib
import json
import os
import pathlib
import subprocess
import sys

import paho.mqtt.client as mqtt
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import (AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic,
                                   ResourceType)

TOPICS = {
    "readings": (3, {"retention.ms": "-1", "min.insync.replicas": "1"}),
    "sensors": (4, {"retention.ms": "-1"}),
    "latest": (1, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}),
    "trimmed": (1, {"retention.ms": "-1", "retention.bytes": "50000000"}),
}
LONG_AGO = 1_600_000_000_000


def create(admin):
    """The gateway has made sensors itself; nothing in it is to expire before it is read again."""
    mine = [NewTopic(name, count, 1, config=config) for name, (count, config) in TOPICS.items() if name != "sensors"]
    for_ever = ConfigEntry("retention.ms", "-1", incremental_operation=AlterConfigOpType.SET)
    sensors = ConfigResource(ResourceType.TOPIC, "sensors", incremental_configs=[for_ever])
    for answer in [*admin.create_topics(mine).values(), *admin.incremental_alter_configs([sensors]).values()]:
        answer.result(30)


def produce(servers, turn):
    """Each codec, idempotent and not, with keys, headers, tombstones, empty values and old timestamps."""
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        producer = Producer({"bootstrap.servers": servers, "compression.type": codec, "linger.ms": 20,
                             "enable.idempotence": codec != "gzip"})
        for i in range(200):
            headers = [("codec", codec.encode()), ("none", None)] if i % 3 else None
            producer.produce("readings", f"{turn} {codec} {i} °C".encode(), key=f"sensor-{i % 13}".encode(),
                             headers=headers, timestamp=LONG_AGO + i)
            producer.produce("latest", None if i % 40 == 39 else f"{turn} {codec} {i}".encode(), key=f"k{i % 19}".encode())
            producer.produce("trimmed", b"" if i % 10 == 0 else f"{turn} {i}".encode())
        assert producer.flush(60) == 0


def publish(port, turn):
    device = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "pump-07", protocol=mqtt.MQTTv311, clean_session=False)
    device.connect("127.0.0.1", port)
    device.loop_start()
    for i in range(150):
        device.publish(f"plant/line{i % 4}/temp", f"{turn} {i}", qos=i % 3).wait_for_publish(30)
    device.disconnect()
    device.loop_stop()


def transact(servers, turn):
    """A transaction that is committed, one that is aborted, and one that nobody ends."""
    for partition_index, ends in ((0, ("commit", "abort")), (1, ("commit", "open"))):
        producer = Producer({"bootstrap.servers": servers, "transactional.id": f"till-{partition_index}",
                             "transaction.timeout.ms": 900_000})
        producer.init_transactions(30)
        for end in ends:
            producer.begin_transaction()
            for i in range(5):
                producer.produce("payments", f"{turn} {end} {i}".encode(), partition=partition_index)
            assert producer.flush(30) == 0
            if end == "commit":
                producer.commit_transaction(30)
            elif end == "abort":
                producer.abort_transaction(30)


def copy(servers):
    """Kafka's own copier speaks the second protocol of transactions (KIP-890)."""
    tool = pathlib.Path(__file__).parent.parent / "setup/kafka"
    flags = ("--transactional-id copier --input-topic payments --input-partition 0 --output-topic copies "
             "--consumer-group copiers --transaction-size 2 --transaction-timeout 60000 --max-messages 4 "
             "--use-group-metadata --broker-list")
    subprocess.run([tool, "tool", "org.apache.kafka.tools.TransactionalMessageCopier", *flags.split(), servers],
                   check=True, stdout=subprocess.DEVNULL)


def transactions(servers):
    """What readers see of them, by isolation level."""
    found = {}
    for level in ("read_committed", "read_uncommitted"):
        consumer = Consumer({"bootstrap.servers": servers, "group.id": "ledger", "enable.auto.commit": False,
                             "enable.partition.eof": True, "isolation.level": level})
        consumer.assign([TopicPartition("payments", index, 0) for index in (0, 1)])
        values, ended = {0: [], 1: []}, 0
        while ended < 2:
            record = consumer.poll(30)
            assert record is not None, "payments does not end"
            if record.error():
                ended += 1
            else:
                values[record.partition()].append(record.value().decode())
        consumer.close()
        found[level] = {str(index): read for index, read in values.items()}
    return found


def fill(servers, port, turn):
    admin = AdminClient({"bootstrap.servers": servers})
    if turn == "0":
        create(admin)
        ledgers = [NewTopic("payments", 2, 1, config={"retention.ms": "-1"}),
                   NewTopic("copies", 1, 1, config={"retention.ms": "-1"})]
        for answer in admin.create_topics(ledgers).values():
            answer.result(30)
    transact(servers, turn)
    if turn == "0":
        copy(servers)
    produce(servers, turn)
    publish(int(port), turn)
    low = TopicPartition("trimmed", 0, 300 * (int(turn) + 1))
    admin.delete_records([low])[low].result(30)
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "dashboards"})
    marks = [TopicPartition("readings", p, 50 * int(turn) + p, metadata=f"turn {turn}") for p in range(3)]
    consumer.commit(offsets=marks, asynchronous=False)
    consumer.close()
    follow(servers)


def follow(servers):
    """A member of the new group protocol (KIP-848) that never leaves."""
    follower = Consumer({"bootstrap.servers": servers, "group.id": "mixers", "group.protocol": "consumer",
                         "auto.offset.reset": "earliest", "enable.auto.commit": False})
    follower.subscribe(["readings"])
    assert len(follower.consume(100, 60)) == 100
    follower.commit(asynchronous=False)
    sys.stdout.flush()
    os._exit(0)


def partition(consumer, name, index, compacted):
    """All records, or the newest of each key where compaction may have gone on."""
    low, high = consumer.get_watermark_offsets(TopicPartition(name, index), timeout=30)
    consumer.assign([TopicPartition(name, index, low)])
    digest, newest, records = hashlib.sha256(), {}, 0
    while True:
        record = consumer.poll(30)
        assert record is not None, f"{name}-{index} does not end"
        if record.error():
            assert record.error().name() == "_PARTITION_EOF", record.error()
            break
        records += 1
        fields = [record.offset(), record.timestamp()[1], record.key(), record.value(), record.headers()]
        digest.update(repr(fields).encode())
        if record.value() is None:
            newest.pop(record.key(), None)
        else:
            newest[record.key()] = record.value()
    if compacted:
        return {"end": high, "newest": {k.decode(): v.decode() for k, v in newest.items()}}
    return {"start": low, "end": high, "records": records, "sha256": digest.hexdigest()}


def read(servers):
    admin = AdminClient({"bootstrap.servers": servers})
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "ledger", "enable.auto.commit": False,
                         "enable.partition.eof": True, "auto.offset.reset": "error", "fetch.wait.max.ms": 10})
    found = {"configs": {}, "partitions": {}, "offsets": {}}
    for name, (count, _) in TOPICS.items():
        resource = ConfigResource(ResourceType.TOPIC, name)
        configs = admin.describe_configs([resource])[resource].result(30)
        dynamic = {key: config.value for key, config in configs.items() if config.source == 1}
        found["configs"][name] = dynamic
        for index in range(count):
            compacted = dynamic.get("cleanup.policy") == "compact"
            found["partitions"][f"{name}-{index}"] = partition(consumer, name, index, compacted)
    topics = admin.list_topics(timeout=30).topics
    if "copies" in topics:
        found["partitions"]["copies-0"] = partition(consumer, "copies", 0, False)
    consumer.close()
    group = ConsumerGroupTopicPartitions("dashboards")
    for mark in admin.list_consumer_group_offsets([group])["dashboards"].result(30).topic_partitions:
        found["offsets"][f"{mark.topic}-{mark.partition}"] = [mark.offset, mark.metadata]
    for listed in admin.list_consumer_groups().result(30).valid:
        if listed.group_id == "mixers":
            marks = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("mixers")])["mixers"].result(30)
            found["mixers"] = {"type": listed.type.name,
                               "offsets": {str(mark.partition): mark.offset for mark in marks.topic_partitions}}
    if "payments" in topics:
        found["transactions"] = transactions(servers)
    print(json.dumps(found, indent=1, sort_keys=True))


{"fill": fill, "read": read}[sys.argv[1]](*sys.argv[2:])
