"""Measures how soon the console shows a sensor's day, on a log of 1 GB that was written over a month or in one day,
and then packed."""
import functools
import json
import os
import pathlib
import random
import re
import struct
import threading
import time
import urllib.request

import produce
from brokers import Weir
from device import forget
from produce import crc32c, varint
from tools import start_packing

LOG_BYTES = int(os.environ.get("WEIR_BENCH_LOG_BYTES", "1000000000"))
BATCH_RECORDS = int(os.environ.get("WEIR_BENCH_BATCH_RECORDS", "50"))
SENSORS, PARTITIONS, IN_FLIGHT = 1_000, 4, 5
DAY_MS = 86_400_000
ACTIVE, SILENT = "zigbee2mqtt/room-7", "zigbee2mqtt/cellar"
MASK = 0xFFFFFFFF


def partition_of(key: bytes) -> int:
    """Kafka's default partitioner (`Utils.murmur2`), which MQTT rules use too."""
    factor, whole = 0x5BD1E995, len(key) // 4 * 4
    state = 0x9747B28C ^ len(key)
    for (word,) in struct.iter_unpack("<I", key[:whole]):
        word = word * factor & MASK
        state = (state * factor ^ (word ^ word >> 24) * factor) & MASK
    if key[whole:]:
        state = (state ^ int.from_bytes(key[whole:], "little")) * factor & MASK
    state = (state ^ state >> 13) * factor & MASK
    return ((state ^ state >> 15) & 0x7FFFFFFF) % PARTITIONS


def multiply(left: int, right: int) -> int:
    """The product of two polynomials modulo that of CRC-32C."""
    product = 0
    for bit in range(31, -1, -1):
        product ^= right * (left >> bit & 1)
        right = right >> 1 ^ 0x82F63B78 * (right & 1)
    return product


def record(delta: int, name: str, turn: int) -> bytes:
    """A Zigbee2MQTT reading, as the default rule stores it."""
    def sized(text: str) -> bytes:
        return varint(len(text)) + text.encode()

    noise = random.Random(f"{name}/{turn}")
    value = {"battery": 97, "humidity": round(noise.uniform(47, 49), 2), "linkquality": noise.randrange(110, 130),
             "last_seen": f"2026-11-21T10:05:{turn * 7:02}.{noise.randrange(1000):03}Z",
             "power_outage_count": 4, "pressure": 1013.2, "temperature": round(noise.uniform(20, 21), 1), "voltage": 2995}
    headers = ["mqtt.topic", name, "mqtt.client_id", "zigbee2mqtt", "mqtt.qos", "0"]
    body = b"\0\0" + varint(delta) + sized(name) + sized(json.dumps(value, separators=(",", ":")))
    body += varint(len(headers) // 2) + b"".join(map(sized, headers))
    return varint(len(body)) + body


class Template:
    """A batch that can be given any timestamp. Python is too slow to checksum a gigabyte, so the checksum of the
    header is combined with that of the records, as in zlib's `crc32_combine`."""

    def __init__(self, names: list[str], turn: int) -> None:
        self.names, self.records = names, b"".join(record(delta, name, turn) for delta, name in enumerate(names))
        self.crc, self.shift = crc32c(self.records), 1 << 31
        for _ in self.records:
            self.shift = self.shift >> 8 ^ produce.TABLE[self.shift & 0xFF]

    def batch(self, timestamp: int) -> bytes:
        count = len(self.names)
        header = struct.pack(">hiqqqhii", 0, count - 1, timestamp, timestamp, -1, -1, -1, count)
        crc = multiply(self.shift, crc32c(header)) ^ self.crc
        return struct.pack(">qiibI", 0, len(header) + len(self.records) + 9, -1, 2, crc) + header + self.records


def fill(client: produce.Client, span_ms: int) -> dict[str, list[int]]:
    """Writes the log, and returns the timestamps of the two sensors. One falls silent after a third of the time."""
    def templates(names: list[str]) -> list[list[Template]]:
        own = [[name for name in names if partition_of(name.encode()) == at] for at in range(PARTITIONS)]
        return [[Template(it[at:at + BATCH_RECORDS], turn) for turn in range(8) for at in range(0, len(it), BATCH_RECORDS)]
                for it in own]

    names = [f"zigbee2mqtt/room-{number}" for number in range(SENSORS)]
    early, late = templates([SILENT, *names]), templates(names)
    start, written, requests, times = int(time.time() * 1000) - span_ms, 0, 0, {ACTIVE: [], SILENT: []}
    while written < LOG_BYTES:
        timestamp = start + span_ms * written // LOG_BYTES
        body = struct.pack(">hhii", -1, -1, 30_000, 1) + client.topic + struct.pack(">i", PARTITIONS)
        for partition, choices in enumerate(early if written < LOG_BYTES / 3 else late):
            template = choices[requests % len(choices)]
            batch = template.batch(timestamp)
            body += struct.pack(">ii", partition, len(batch)) + batch
            written += len(batch)
            for name, found in times.items():
                found += [timestamp] * (name in template.names)
        client.socket.sendall(produce.request(0, 7, body))
        requests += 1
        if requests > IN_FLIGHT:
            client.check(client.response())
    for _ in range(min(requests, IN_FLIGHT)):
        client.check(client.response())
    return times


def open_page(broker: Weir, name: str, times: list[int]) -> dict[str, float]:
    """Loads the page until it has searched every partition, while another client asks for the node's status."""
    def get(path: str) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{broker.http}/{path}", timeout=60) as response:
            return response.read().decode()

    def bystander() -> None:
        while not done.wait(0.02):
            asked = time.perf_counter()
            get("api/v1/status")
            waits.append((time.perf_counter() - asked) * 1000)

    done, waits, pages, start = threading.Event(), [0.0], [], time.perf_counter()
    page = ""
    other = threading.Thread(target=bystander)
    other.start()
    try:
        while not pages or "Still searching" in page:
            page = get(f"sensor?topic=sensors&name={name}")
            count = int(re.search(r">([\d,]+) records?", page)[1].replace(",", ""))
            pages.append(((time.perf_counter() - start) * 1000, count))
    finally:
        done.set()
        other.join()
    since = int(re.search(r"records\?[^\"]*since=(\d+)", page)[1])
    expected = sum(timestamp >= since for timestamp in times)
    if count != expected or since > times[-1] - DAY_MS:
        raise RuntimeError(f"the page shows {count} records since {since}, not {expected}")
    return {"records": count, "first page ms": pages[0][0], "whole day ms": next(ms for ms, n in pages if n == count),
            "all partitions ms": pages[-1][0], "longest wait of another client ms": max(waits)}


def forget_log(broker: Weir) -> None:
    for file in (broker.folder / "data").iterdir():
        if file.is_file():
            forget(file)


def measure(folder: pathlib.Path, days: int) -> dict[str, dict[str, float]]:
    broker = Weir(folder / "broker")
    try:
        broker.wait_ready()
        client = produce.Client(broker.kafka, "sensors", PARTITIONS, 100)
        client.wait_leaders(0)
        times = fill(client, days * DAY_MS)
        client.socket.close()
        start_packing(broker)
        rows = {}
        # A restart empties the gateway's caches. The second run finds what the first read in the page cache.
        for label, name in [("active", ACTIVE), ("silent for 20 days", SILENT)][:2 if days > 1 else 1]:
            for cache, between in ("cold", lambda: forget_log(broker)), ("warm", lambda: None):
                broker.restart(between)
                broker.wait_ready()
                rows[f"{label}, {cache} cache"] = open_page(broker, name, times[name])
        return rows
    finally:
        broker.stop()


ROWS = {"1 GB in a month": functools.partial(measure, days=30), "1 GB in a day": functools.partial(measure, days=1)}
