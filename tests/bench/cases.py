"""The benchmark cases: the workload for each broker, and the figures that it produces."""
import functools
import json
import pathlib

import aged
import asking
import card
import compact
import cut
import device
import export
import flashlog
import fleet
import gateway
import growth
import history
import idle
import instructions
import link
import mirror
import producers
import queries
import schemas
import sessions
import station
import subscribing
import three
import year
from brokers import (CACHE, HERE, Baseline, Broker, Kafka, KafkaSync, Mosquitto, Nats, PacedBaseline, PaddedBaseline,
                     Rumqttd, Weir, WeirOld, WeirOnCard, available)
from tools import cost, franz, mqtt_load, output, spent, topic


def with_broker(kind, delay_ms=0):
    """Wraps a case in the start and the end of its broker."""
    def wrap(case):
        @functools.wraps(case)
        def run(folder):
            why_not = available(kind)
            if why_not:
                raise RuntimeError(why_not)
            broker = kind(folder / "broker", delay_ms)
            try:
                return case(broker)
            finally:
                broker.stop()
        return run
    return wrap


def consume(broker, records=3_000_000):
    topic(broker, 1)
    franz("produce", broker, records, 100)
    rows = {}
    for reader in ("first reader", "second reader"):
        before = spent(broker)
        rows[reader] = {"records/s": franz("consume", broker, records)["per_s"], **cost(broker, before, records)}
    return rows


def e2e(broker):
    topic(broker, 1)
    franz("e2e", broker, 20_000, 100, 5000)
    got = franz("e2e", broker, 5_000, 100, 1000)
    return {"p50 ms": got["p50_ms"], "p99 ms": got["p99_ms"]}


def transactions(broker: Weir | Kafka) -> dict[str, dict[str, float]]:
    topic(broker, 1, "figures")
    http = [f"127.0.0.1:{broker.http}"] if isinstance(broker, Weir) else []
    client = [CACHE / "venv/bin/python", HERE / "transactions.py"]
    return json.loads(output([*client, f"127.0.0.1:{broker.kafka}", broker.pid, *http]))


def publish(broker: Broker, *options: str) -> dict[str, float]:
    got = mqtt_load("publish", broker, *options)
    if got["refused"]:
        raise RuntimeError(f"{got['refused']} packets refused")
    return got


def mqtt(broker, *options):
    before = spent(broker)
    got = publish(broker, *options)
    # The warm-up second costs too: it is a sixth of the messages.
    return {"messages/s": got["per_s"], "p50 ms": got["p50_ms"], "p99 ms": got["p99_ms"],
            **cost(broker, before, got["count"] * 6 / 5), "MiB at most": broker.rss_mib("VmHWM")}


def lone(broker: Broker, rate: int = 20, seconds: int = 60) -> dict[str, float]:
    """Each publish has a flush of its own. `instructions` counts only what shows here as user time."""
    before = broker.user_and_system_s()
    got = publish(broker, "--qos", "1", "--connections", "1", "--rate", str(rate), "--seconds", str(seconds))
    # The warm-up second costs too.
    millions = (got["count"] + rate) / 1e6
    user, system = ((after - start) / millions for start, after in zip(before, broker.user_and_system_s()))
    return {"p50 ms": got["p50_ms"], "CPU s/M": user + system, "of which user": user}


def deliver(broker, *options):
    before = spent(broker)
    got = mqtt_load("deliver", broker, *options)
    return {"delivered/s": got["per_s"], "p50 ms": got["p50_ms"], "p99 ms": got["p99_ms"],
            **cost(broker, before, max(got["count"], 1) * 6 / 5)}


def deliveries(*options, baselines=()):
    kinds = [(Weir, 0), (WeirOnCard, 10), (Mosquitto, 0), (Rumqttd, 0), (Nats, 0), *((it, 0) for it in baselines)]
    return {label: run for kind, delay in kinds
            for label, run in subjects(lambda b: deliver(b, *options), [(kind, delay)]).items()}


def start(broker):
    row = {"to accepting, ms": broker.ready_s * 1000}
    if isinstance(broker, Weir):
        binary = pathlib.Path(Weir.version[0])
        row["binary MB"] = binary.stat().st_size / 1e6
    return row


def subjects(case, kinds, **arguments):
    rows = {}
    for kind, delay in kinds:
        label = kind.name + (f", +{delay} ms" if delay else "")
        rows[label] = with_broker(kind, delay)(functools.partial(case, **arguments))
    return rows


def on_loop(kind, case):
    """A broker in a file system of its own, whose device counts."""
    return flashlog.on_loop(5000, lambda loop: with_broker(kind)(
        lambda broker: case(broker, loop))(loop.mount))


def mqtt_subjects(kinds, *options):
    return {label: run for kind, delay in kinds
            for label, run in subjects(lambda b: mqtt(b, *options), [(kind, delay)]).items()}


KAFKAS = [(Weir, 0), (Weir, 10), (WeirOld, 0), (Kafka, 0), (KafkaSync, 0)]
MQTTS = [(Weir, 0), (Weir, 10), (Mosquitto, 0), (Rumqttd, 0), (Nats, 0), (Baseline, 0), (PaddedBaseline, 0)]
RATE = ["records/s", "CPU s/M"]
# Title, the figures that rows are compared by, and the rows: a figure is given as the first row's by the others'.
ALL = {
    "station": ("A day of a station with 200 sensors that each publish every 10 s", [],
                {"": with_broker(Kafka)(station.measure), "a new card": with_broker(Kafka)(card.measure)}),
    "compact": ("Bytes at rest for each reading", [], {"": with_broker(Kafka)(compact.measure)}),
    "disk": ("The disk alone", [], {f"{kib:,} KiB a flush": functools.partial(device.disk_alone, kib=kib)
                                    for kib in (256, 2048, 4096)}),
    "produce": ("Kafka produce, acks=all, franz-go", RATE, subjects(producers.shapes(
        producers.franz_go, (100, 1, 2_000_000), (100, 100, 1_000_000), (1024, 1, 500_000), (1024, 100, 300_000)), KAFKAS)),
    "java": ("Kafka produce, acks=all, Java client", RATE, subjects(producers.shapes(
        producers.java, (100, 1, 600_000), (100, 100, 400_000), (1024, 1, 60_000)), [(Weir, 0), (KafkaSync, 0)])),
    "encoded": ("Kafka produce, acks=all, requests that are encoded once", RATE, subjects(producers.shapes(
        producers.encoded, (100, 1, 9_000), (1024, 100, 1)), [(Weir, 0), (Kafka, 0), (KafkaSync, 0)])),
    "requests": ("Kafka produce, four clients that send requests of 16 MiB", ["MB/s", "peak MiB"],
                 subjects(producers.largest_requests, [(Weir, 0), (KafkaSync, 0)])),
    "growth": ("A new log that grows to 10 GiB, records of 1 KiB", [], subjects(producers.growth, [(producers.WeirLarge, 0)])),
    "consume": ("Kafka consume, 100 B", RATE, subjects(consume, [(Weir, 0), (Kafka, 0)])),
    "e2e": ("End to end, 100 B at 1,000/s", ["p50 ms", "p99 ms"], subjects(e2e, [(Weir, 0), (Weir, 10), (Kafka, 0)])),
    "transactions": ("Transactions of one record each, librdkafka", ["transactions/s"],
                     subjects(transactions, [(Weir, 0), (Weir, 10), (Kafka, 0)])),
    "mqtt1": ("MQTT QoS 1, 50 connections, window 100", ["messages/s", "CPU s/M"],
              mqtt_subjects(MQTTS, "--qos", "1")),
    "rate": ("MQTT QoS 1, 2,000/s over 50 connections", ["p99 ms", "CPU s/M"], mqtt_subjects(
        [(Weir, 0), (Weir, 10), (WeirOnCard, 10), (Mosquitto, 0), (Nats, 0), (PacedBaseline, 0)],
        "--qos", "1", "--rate", "2000")),
    "lone": ("MQTT QoS 1, 20/s over one connection", ["CPU s/M"],
             subjects(lone, [(Weir, 0), (Mosquitto, 0), (Baseline, 0)])),
    "mqtt0": ("MQTT QoS 0, 50 connections", ["messages/s", "CPU s/M"], mqtt_subjects(
        [(Weir, 0), (Mosquitto, 0), (Nats, 0)], "--qos", "0")),
    "fan-out": ("MQTT from 1 to 50, QoS 0, 500/s", ["p99 ms", "CPU s/M"],
                deliveries("--qos", "0", "--rate", "500")),
    "fan-out-full": ("MQTT from 1 to 50, QoS 0, as fast as it goes", ["delivered/s", "CPU s/M"],
                     deliveries("--qos", "0", "--window", "1000")),
    "fan-in": ("MQTT from 50 to 1, QoS 1, 500/s", ["p99 ms", "CPU s/M"],
               deliveries("--qos", "1", "--publishers", "50", "--connections", "1", "--rate", "500",
                          baselines=[PacedBaseline])),
    "fan-in-fast": ("MQTT from 50 to 1, QoS 1, 20,000/s", ["p99 ms", "CPU s/M"],
                    deliveries("--qos", "1", "--publishers", "50", "--connections", "1", "--rate", "20000",
                               baselines=[Baseline])),
    "slow": ("MQTT from 1 to 50, QoS 1, 500/s, beside 10 subscribers that do not read", ["p99 ms", "MiB more"],
             subjects(gateway.beside_slow, gateway.MQTTS)),
    "subscribe": ("A subscription that matches one of 100,000 retained messages", ["p50 ms"],
                  subjects(subscribing.among_retained, [(Weir, 0), (Mosquitto, 0)])),
    "subscriptions": ("Subscriptions of one persistent session", [], {
        f"{count:,}": with_broker(Weir)(functools.partial(subscribing.of_one_session, count=count))
        for count in (1_000, 9_990)}),
    "payloads": ("MQTT from 1 to 1, QoS 1, payloads of 1 MiB", ["MB/s", "CPU s/GB"],
              subjects(gateway.large, [*gateway.MQTTS, (Baseline, 0)])),
    "tls": ("MQTT over TLS from 1 to 1, QoS 1, mosquitto_pub and mosquitto_sub", ["CPU s/GB"], gateway.tls_rows(subjects)),
    "memory": ("Memory: MQTT connections, idle, at 20,000 messages/s, and half a minute later",
               ["idle MiB", "10,000 connections MiB"],
               subjects(gateway.memory, [(gateway.WeirForMany, 0), *gateway.MQTTS[1:]])),
    "idle": ("One MQTT client that sends nothing", [], subjects(idle.at_rest, [(Weir, 0), (Mosquitto, 0)]) | {
        "a site of three": three.rows(lambda site: idle.at_rest(*site.nodes), [(three.WeirSite, 0)])[three.WeirSite.name]}),
    "reconnect": ("8,000 MQTT devices come back at once", ["all are in, s", "p99 ms"],
                  subjects(gateway.reconnect, [(gateway.WeirForMany, 0), (Mosquitto, 0)])),
    "partitions": ("9,900 partitions", ["create s", "idle CPU %", "MiB", "restart s"],
                   subjects(gateway.partitions, [(Weir, 0), (Kafka, 0)])),
    "sessions": ("Memory of MQTT sessions whose clients are away", [], sessions.MEMORY),
    "offline": ("1,000,000 messages on a topic to which sessions are subscribed whose clients are away",
                ["bytes on flash a message"], sessions.OFFLINE),
    "idle-sessions": ("MQTT sessions whose clients are away, for an hour", [], sessions.IDLE),
    "schemas": ("Schema registry: 1,000 schemas of 2 KiB, and GET /schemas/ids/1 from Python's http.client", [],
                {"Weir": schemas.measure}),
    "queries": ("Queries over 100 B JSON readings of 1,000 devices, exactly once, on one core", RATE, queries.ROWS),
    "fleet": (f"{fleet.SITES:,} sites from cold: an hour of reports in Apache Kafka, not yet compacted", ["s"],
              {"": with_broker(Kafka)(fleet.measure)}),
    "history": ("The page of one sensor among 1,000, on a log of 1 GB in four partitions", [], history.ROWS),
    "export": ("Exporting and searching 1 GB of JSON readings", [], {"": with_broker(Weir)(export.measure)}),
    "instructions": ("Instructions on ARM64, including the flush", [], instructions.ROWS),
    "start": ("Start", ["to accepting, ms"],
              subjects(start, [(Weir, 0), (Mosquitto, 0), (Rumqttd, 0), (Nats, 0), (Kafka, 0)])),
    "commit": ("One durable commit of 100 partitions x 1 KiB", ["flushes", "amplification"], {
        "Weir": device.weir_commits, "a file a partition, fdatasync each": device.file_commits}),
    "cleaning": ("Commits of 100 partitions x 1 KiB, 50/s, in a log of 256 MiB", ["p50 ms", "p99 ms", "max ms"],
                 flashlog.CLEANING),
    "compaction": ("Key compaction, 500,000 x 200 B of 20,000 keys", ["MB/s", "CPU s/GB", "device bytes a byte"],
                   {kind.name: on_loop(kind, flashlog.compaction) for kind in (Weir, flashlog.EagerKafka)}),
    "retention": ("Write amplification of records that are kept for different times, as many of each; 512 slots of "
                  "1 MiB where nothing is said", ["amplification"], flashlog.RETENTION),
    "catch-up": ("Reading one partition of 100, and all, from an empty cache", ["MB/s"], flashlog.CATCH_UP),
    "large": ("Memory and start of a log that is 88 % full, 100 partitions; payloads are zeros, kept as holes of a "
              "sparse file", ["start ms"], flashlog.LARGE),
    "link": ("Readings of 30 bytes on the uplink, both directions, with TCP and IP headers", ["MB a month"],
             {"": link.measure}),
    "summaries": ("The station's uplink if it sends only hourly summaries, with TLS", [], {"": asking.summaries}),
    "pull": ("One sensor's raw day on the uplink, with TLS", [], {"": asking.pull}),
    "asking": (f"{asking.SITES} sites answer a question about one sensor's month", [],
               {"": with_broker(Kafka)(asking.fifty)}),
    "mirror": ("Copying a backlog of 100 B records to Apache Kafka, exactly once", RATE, {
        "Weir": functools.partial(mirror.measure, mirror.built_in),
        "MirrorMaker 2": functools.partial(mirror.measure, mirror.mirror_maker)}),
}
ALL |= three.ALL | cut.ALL | growth.ALL | aged.ALL | year.ALL
# Cases that count rather than time, and those that repeat by themselves.
ONE_ROUND = {"compact", "failover", "failover-controller", "failover-prompt", "idle",
             "retention", "instructions", "sessions", "offline", "idle-sessions",
             "link", "schemas", "queries", "station", "transactions", "aged-site", "year",
             "summaries", "pull", "asking"}
# Cases that need neither the load generators nor the brokers that the benchmark builds.
NO_TOOLS = {"aged-site", "compact", "export", "fleet", "history", "instructions", "mirror", "schemas", "queries", "station",
            "year", "summaries", "pull", "asking"}
