#!/usr/bin/env python3
"""Transactions with librdkafka and kafka-python: transactions.py SCENARIO BOOTSTRAP TOPIC.

Exits 0 if all assertions pass.
"""
import random
import sys
import time

scenario, servers, topic = sys.argv[1:4]
library, scenario = scenario.split("-", 1)
seed = int(sys.argv[4]) if len(sys.argv) > 4 else 1
rng = random.Random(seed)


class Rdkafka:
    """What both libraries can do, under the same names."""

    def __init__(self, transactional_id, timeout_ms=30000):
        from confluent_kafka import Producer
        self.p = Producer({"bootstrap.servers": servers, "transactional.id": transactional_id,
                           "transaction.timeout.ms": timeout_ms, "linger.ms": 5})
        self.p.init_transactions(30)
        self.begin, self.commit, self.abort = (self.p.begin_transaction, self.p.commit_transaction,
                                               self.p.abort_transaction)

    def send(self, name, partition, value):
        self.p.produce(name, value, partition=partition)
        self.p.poll(0)

    def flush(self):
        assert self.p.flush(30) == 0

    def offset(self, consumer, name, offset):
        from confluent_kafka import TopicPartition
        self.p.send_offsets_to_transaction([TopicPartition(name, 0, offset)],
                                           consumer.consumer_group_metadata(), 30)

    def close(self):
        del self.p, self.begin, self.commit, self.abort


class Python:
    def __init__(self, transactional_id, timeout_ms=30000):
        import kafka
        self.p = kafka.KafkaProducer(bootstrap_servers=servers, transactional_id=transactional_id,
                                     transaction_timeout_ms=timeout_ms, linger_ms=5)
        self.p.init_transactions()
        self.begin, self.commit, self.abort, self.flush = (
            self.p.begin_transaction, self.p.commit_transaction, self.p.abort_transaction, self.p.flush)
        self.close = self.p.close

    def send(self, name, partition, value):
        self.p.send(name, value, partition=partition)

    def offset(self, consumer, name, offset):
        import kafka
        of = {kafka.TopicPartition(name, 0): kafka.structs.OffsetAndMetadata(offset, "", -1)}
        self.p.send_offsets_to_transaction(of, consumer.config["group.id"])


def consumer(**more):
    from confluent_kafka import Consumer

    class Named(Consumer):
        config = {"group.id": topic + "-group", **more}

    return Named({"bootstrap.servers": servers, "auto.offset.reset": "earliest", "enable.auto.commit": False,
                  "enable.partition.eof": True, "session.timeout.ms": 6000, **Named.config})


def read(name, partitions, isolation):
    """Everything up to the end of each partition, in its order."""
    from confluent_kafka import OFFSET_BEGINNING, KafkaError, TopicPartition
    c = consumer(**{"isolation.level": isolation})
    c.assign([TopicPartition(name, p, OFFSET_BEGINNING) for p in range(partitions)])
    got, ended, until = [[] for _ in range(partitions)], set(), time.time() + 40
    while len(ended) < partitions:
        assert time.time() < until, f"{isolation}: no end after {[len(of) for of in got]} records"
        m = c.poll(0.2)
        if m is None:
            continue
        if m.error():
            assert m.error().code() == KafkaError._PARTITION_EOF, m.error()
            ended.add(m.partition())
        else:
            got[m.partition()].append(m.value())
    c.close()
    return got


def create(name, partitions):
    from confluent_kafka.admin import AdminClient, NewTopic
    a = AdminClient({"bootstrap.servers": servers})
    a.create_topics([NewTopic(name, partitions, -1)])[name].result(15)


Producer = {"librdkafka": Rdkafka, "python": Python}[library]


def ends():
    """What is committed is read, what is aborted is not; whoever wants to see everything does."""
    create(topic, 2)
    p, wanted, written = Producer(topic + "-ends"), [[], []], [[], []]
    for n in range(30):
        p.begin()
        values = [b"%d-%d" % (n, i) for i in range(rng.randint(1, 20))]
        commits = rng.random() < 0.6
        for i, value in enumerate(values):
            p.send(topic, i % 2, value)
            written[i % 2].append(value)
            if commits:
                wanted[i % 2].append(value)
        p.flush()
        (p.commit if commits else p.abort)()
    p.close()
    assert read(topic, 2, "read_committed") == wanted, f"seed {seed}"
    assert read(topic, 2, "read_uncommitted") == written, f"seed {seed}"


def copy():
    create(topic + "-source", 1)
    create(topic, 1)
    fill_and_copy()


def fill_and_copy(forgives=()):
    """Records and the position behind them are committed together: each is copied once, though half of the attempts
    are given up. Errors that are forgiven end an attempt, too."""
    from confluent_kafka import Producer as Plain, TopicPartition
    source, count = topic + "-source", 400
    # Without idempotence, a retry after a lost acknowledgement would put duplicates into the source.
    plain = Plain({"bootstrap.servers": servers, "enable.idempotence": True})
    for n in range(count):
        plain.produce(source, b"%d" % n, partition=0)
    assert plain.flush(30) == 0
    copied, attempts = 0, 0
    while copied < count:
        attempts += 1
        assert attempts < 100
        try:
            copied = copy_some(source, copied, count)
        except forgives as e:
            print("given up:", e)
            copied = committed(TopicPartition(source, 0), forgives)
    assert read(topic, 1, "read_committed")[0] == [b"%d" % n for n in range(count)], f"seed {seed}"
    assert committed(TopicPartition(source, 0), forgives) == count


def committed(partition, forgives):
    for _ in range(30):
        c = consumer()
        try:
            return max(0, c.committed([partition], 5)[0].offset)
        except forgives as e:
            print("no offset yet:", e)
            time.sleep(1)
        finally:
            c.close()
    raise AssertionError("the committed offset is not told")


def copy_some(source, copied, count):
    p, c = Producer(topic + "-copy"), consumer(**{"isolation.level": "read_committed"})
    try:
        c.subscribe([source])
        for _ in range(rng.randint(1, 5)):
            batch, until = [], time.time() + 20
            while not batch and copied < count and time.time() < until:
                batch = [m for m in c.consume(rng.randint(1, 40), 0.5) if not m.error()]
            if not batch:
                break
            assert batch[0].offset() == copied, f"seed {seed}: {batch[0].offset()} after {copied}"
            p.begin()
            for m in batch:
                p.send(topic, 0, m.value())
            p.offset(c, source, batch[-1].offset() + 1)
            if rng.random() < 0.4:
                p.flush()
                p.abort()
                break
            p.commit()
            copied = batch[-1].offset() + 1
        return copied
    finally:
        c.close()
        p.close()


def survive():
    """Copies while gateways are killed. Both topics must exist: librdkafka does not retry an interrupted
    CreateTopics request."""
    from confluent_kafka import KafkaException
    fill_and_copy((KafkaException,))


def fence():
    """Whoever comes later under the same id ends the transaction of whoever was there, who writes nothing more."""
    create(topic, 1)
    old = Producer(topic + "-fence")
    old.begin()
    old.send(topic, 0, b"old")
    old.flush()
    new = Producer(topic + "-fence")
    new.begin()
    new.send(topic, 0, b"new")
    new.commit()
    try:
        old.send(topic, 0, b"late")
        old.commit()
    except Exception as e:  # each library has its own
        print("fenced:", e)
    else:
        raise AssertionError("the old producer has committed")
    assert read(topic, 1, "read_committed") == [[b"new"]]


def timeout():
    """A producer that hangs holds readers up for as long as it said, and no longer."""
    create(topic, 1)
    hung = Producer(topic + "-hung", 3000)
    hung.begin()
    hung.send(topic, 0, b"hung")
    hung.flush()
    p, begun = Producer(topic + "-other"), time.time()
    p.begin()
    p.send(topic, 0, b"other")
    p.commit()
    c = consumer(**{"isolation.level": "read_committed"})
    c.subscribe([topic])
    got = []
    while not got:
        assert time.time() < begun + 40, "readers are held up"
        got = [m.value() for m in c.consume(1, 1) if not m.error()]
    c.close()
    assert got == [b"other"]


def hang():
    """Leaves a transaction open until somebody ends this."""
    create(topic, 1)
    p = Producer(topic + "-hung", 120000)
    p.begin()
    p.send(topic, 0, b"hung")
    p.flush()
    time.sleep(100)


globals()[scenario]()
print(library, scenario, "ok")
