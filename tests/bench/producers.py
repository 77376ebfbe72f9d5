"""Kafka producers at full speed. One broker runs all variants of a case in turn, each after its own warm-up."""
import time
from concurrent.futures import ThreadPoolExecutor

import device
from brokers import Broker, Weir
from produce import Client
from tools import cost, franz, kafka_tool, spent, topic

GIB = 1 << 30


def shapes(case, *all_shapes):
    """A row for each of (bytes of a record, partitions, records), in a topic of its own."""
    return lambda broker: {f"{size} B, {partitions} partitions": case(broker, f"bench-{size}-{partitions}", size, partitions, records)
                           for size, partitions, records in all_shapes}


def franz_go(broker, name, size, partitions, records):
    """With several partitions each request writes to all of them."""
    topic(broker, partitions, name)
    mode = "spread" if partitions > 1 else "produce"
    franz(mode, broker, records, size, topic=name)
    before = spent(broker)
    got = franz(mode, broker, records, size, topic=name)
    return {"records/s": got["per_s"], "p99 ms": got["p99_ms"], **cost(broker, before, records)}


def java(broker, name, size, partitions, records):
    topic(broker, partitions, name)
    args = ["--topic", name, "--record-size", size, "--throughput", "-1", "--producer-props",
            f"bootstrap.servers=127.0.0.1:{broker.kafka}", "acks=all",
            "partitioner.class=org.apache.kafka.clients.producer.RoundRobinPartitioner"]
    before = spent(broker)
    text = kafka_tool("producer-perf-test", "--num-records", 2 * records, "--warmup-records", records, *args)
    # The last line is of the records behind the warm-up.
    rate = float(text.strip().splitlines()[-1].split(" records/sec")[0].split(",")[-1])
    return {"records/s": rate, **cost(broker, before, 2 * records)}


def streamed(broker, client, bytes_max, seconds_max):
    before, begin = spent(broker), time.perf_counter()
    records = client.stream(bytes_max, seconds_max)
    return {"records/s": records / (time.perf_counter() - begin), **cost(broker, before, records)}


def encoded(broker, name, size, partitions, records):
    """A client library needs more CPU than Weir; this client sends the same bytes again. `records`: of a batch."""
    client = Client(broker.kafka, name, partitions, size, count=records)
    client.wait_leaders(0)
    client.stream(GIB / 2, 4)
    return streamed(broker, client, GIB / 2, 4)


def largest_requests(broker: Broker, producers: int = 4) -> dict[str, float]:
    """Each request has a batch of almost 1 MiB for each of 16 partitions, which is close to Weir's limit."""
    clients = [Client(broker.kafka, "bench", 16, 1024, count=1000) for _ in range(producers)]
    clients[0].wait_leaders(0)
    begin = time.perf_counter()
    with ThreadPoolExecutor(producers) as pool:
        records = sum(pool.map(lambda client: client.stream(GIB / 4, 10), clients))
    return {"MB/s": records * 1024 / 1e6 / (time.perf_counter() - begin), "peak MiB": broker.rss_mib("VmHWM")}


class WeirLarge(Weir):
    def __init__(self, folder, delay_ms=0):
        super().__init__(folder, delay_ms, bytes_max="12GiB")


def growth(broker):
    """The first and the tenth GiB of a new log, and what the disk writes for each byte of record values."""
    client = Client(broker.kafka, "bench", 1, 1024, count=960)
    client.wait_leaders(0)
    rows = {}
    for gib in range(1, 11):
        _, before = device.disk_counters(broker.folder)
        row = streamed(broker, client, GIB, 600)
        if before is not None:
            values = GIB * client.records * 1024 / client.bytes
            row["amplification"] = (device.disk_counters(broker.folder)[1] - before) / values
        if gib in (1, 10):
            rows[f"GiB {gib}"] = row
    return rows
