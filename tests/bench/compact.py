"""The bytes that a reading takes at rest, and the cost of packing and of reading it back.

200 sensors report every 10 seconds, with up to 20 ms of jitter. Each reading is a batch of its own, with the key and
the headers that the gateway gives it. The values drift and have noise. WEIR_BENCH_READINGS names a CSV file of real
data for a further row: each line becomes one JSON reading with the line's numbers. WEIR_BENCH_UPLINKS
names a directory of ChirpStack's events, one in each JSON file, for another.
"""
import csv
import datetime
import itertools
import json
import os
import pathlib
import random
import re
import socket
import struct
import time
import urllib.request
from collections.abc import Callable, Iterator

import produce
from brokers import CACHE, Broker, Kafka, Weir, free_port
from produce import crc32c, varint
from tools import start_packing

SENSORS, READINGS, PERIOD_MS = 200, 60_000, 10_000
# The topic, the timestamp and the payload.
Reading = tuple[str, int, bytes]


class Sensor:
    def __init__(self, number: int) -> None:
        self.random, self.turn = random.Random(number), 0
        self.levels = [self.random.gauss(mean, mean / 5) for mean in (21, 48, 400)]

    def advance(self) -> list[float]:
        self.turn += 1
        self.levels = [level + self.random.gauss(0, level / 500) for level in self.levels]
        return self.levels

    def number(self, _: int) -> bytes:
        return b"%.1f" % self.advance()[0]

    def short_json(self, time_ms: int) -> bytes:
        return b'{"ts":%d,"value":%.2f}' % (time_ms // 1000, self.advance()[0])

    def zigbee(self, _: int) -> bytes:
        warmth, humidity, other = self.advance()
        return (b'{"battery":97,"humidity":%.2f,"linkquality":%d,"power_outage_count":4,"pressure":%.1f,'
                b'"temperature":%.2f,"voltage":%d}' % (humidity, self.random.gauss(120, 6), 970 + other / 10, warmth,
                                                       self.random.choice([2985, 2995, 2995, 3005])))

    def tasmota(self, time_ms: int) -> bytes:
        power, volts = self.advance()[2], self.random.gauss(231, 1.5)
        date, used = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time_ms // 1000)), self.turn * power / 360_000
        return (b'{"Time":"%s","ENERGY":{"TotalStartTime":"2026-01-04T10:12:31","Total":%.3f,"Yesterday":9.142,'
                b'"Today":%.3f,"Period":1,"Power":%d,"ApparentPower":%d,"ReactivePower":%d,"Factor":0.93,'
                b'"Voltage":%d,"Current":%.3f}}' % (date.encode(), 812 + used, used, power, power / 0.93, power * 0.39,
                                                    volts, power / 0.93 / volts))

    def sparkplug(self, time_ms: int) -> bytes:
        """Three float metrics by alias. `varint` doubles its argument, which Protobuf's unsigned fields do not."""
        stamp = varint(time_ms // 2)
        metrics = [b"\x10%c\x18%s\x20\x09\x65%s" % (alias, stamp, struct.pack("<f", level))
                   for alias, level in enumerate(self.advance(), 1)]
        return b"\x08" + stamp + b"".join(b"\x12%c%s" % (len(it), it) for it in metrics) + b"\x18%c" % (self.turn % 128)

    def noise(self, _: int) -> bytes:
        return self.random.randbytes(64)


def generated(payload: Callable[[Sensor, int], bytes]) -> Iterator[Reading]:
    sensors, start, jitter = [Sensor(it) for it in range(SENSORS)], int(time.time() * 1000) - 86_400_000, random.Random(1)
    for serial in range(READINGS):
        number, time_ms = serial % SENSORS, start + serial * PERIOD_MS // SENSORS + jitter.randrange(20)
        yield f"plant/line{number % 8}/sensor{number:03}", time_ms, payload(sensors[number], time_ms)


def recorded(path: str) -> Iterator[Reading]:
    """Each sensor reports consecutive lines of a file. Their first lines are spread evenly over it."""
    with open(path, newline="") as file:
        names, *lines = csv.reader(file)
    payloads = [",".join(f'"{name}":{cell.strip()}' for name, cell in zip(names, line[-len(names):], strict=True)
                         if re.fullmatch(r"-?\d+(\.\d+)?", cell.strip())) for line in lines]
    order = (payloads[(number * len(payloads) // SENSORS + turn) % len(payloads)]
             for turn in itertools.count() for number in range(SENSORS))
    return generated(lambda *_: f"{{{next(order)}}}".encode())


def uplinks(path: str) -> Iterator[Reading]:
    """Yields the events under a directory in the order of their times, as ChirpStack publishes them."""
    events = [json.loads(file.read_bytes()) for file in pathlib.Path(path).rglob("*.json")]
    for event in sorted(events, key=lambda it: it["time"]):
        topic = "application/{applicationId}/device/{devEui}/event/up".format_map(event["deviceInfo"])
        time_ms = int(datetime.datetime.fromisoformat(event["time"]).timestamp() * 1000)
        yield topic, time_ms, json.dumps(event, separators=(",", ":")).encode()


SHAPES = {"bare number": Sensor.number, "short JSON": Sensor.short_json, "Zigbee2MQTT": Sensor.zigbee,
          "Tasmota": Sensor.tasmota, "Sparkplug": Sensor.sparkplug, "64 random bytes": Sensor.noise}


def batch(topic: str, time_ms: int, payload: bytes) -> bytes:
    headers = [b"mqtt.topic", topic.encode(), b"mqtt.client_id", topic.encode()[-9:], b"mqtt.qos", b"1"]
    key, value, *headers = (varint(len(field)) + field for field in [topic.encode(), payload, *headers])
    body = b"\0\0\0" + key + value + varint(len(headers) // 2) + b"".join(headers)
    tail = struct.pack(">hiqqqhii", 0, 0, time_ms, time_ms, -1, -1, -1, 1) + varint(len(body)) + body
    return struct.pack(">qiibI", 0, len(tail) + 9, -1, 2, crc32c(tail)) + tail


def fill(port: int, batches: list[bytes], configs: list[tuple[str, str]]) -> produce.Client:
    client = produce.Client(port, "sensors", 1, 100, configs)
    client.wait_leaders(0)
    for number, one in enumerate(batches, 1):
        acks = -1 if number == len(batches) else 0
        body = struct.pack(">hhii", -1, acks, 30_000, 1) + client.topic + struct.pack(">iii", 1, 0, len(one)) + one
        client.socket.sendall(produce.request(0, 7, body))
    client.check(client.response())
    return client


def weir(folder: pathlib.Path, batches: list[bytes]) -> dict[str, float]:
    broker = Weir(folder / "broker")
    try:
        broker.wait_ready()
        client = fill(broker.kafka, batches, [])
        plain, cpu, memory = sum(map(len, batches)), broker.cpu_s(), broker.rss_mib()
        pathlib.Path(f"/proc/{broker.pid}/clear_refs").write_text("5")
        packing = start_packing(broker)
        packed = packing["plain_bytes"] * len(batches) / plain
        figures = {"Weir, not packed": plain / len(batches) + 32, "Weir": packing["packed_bytes"] / packed,
                   "packing, µs each": (broker.cpu_s() - cpu) * 1e6 / packed,
                   "packing, MiB": broker.rss_mib("VmHWM") - memory}
        # Python is slower than the gateway at splitting a response, so its CPU time is counted.
        cpu = broker.cpu_s()
        if any(client.read([0], len(batches)) != plain for _ in range(10)):
            raise RuntimeError("the batches have changed in size")
        return figures | {"read, records a CPU second": 10 * len(batches) / (broker.cpu_s() - cpu)}
    finally:
        broker.stop()


def kafka(broker: Kafka, batches: list[bytes]) -> float:
    client = fill(broker.kafka, batches, [("compression.type", "zstd")])
    size = sum(file.stat().st_size for file in broker.folder.glob("**/sensors-0/*.log"))
    client.call(20, 1, struct.pack(">i", 1) + client.topic + struct.pack(">i", 30_000))
    client.socket.close()
    while any(broker.folder.glob("**/sensors-0")):
        time.sleep(0.1)
    return size / len(batches)


def nats(folder: pathlib.Path, readings: list[Reading]) -> float:
    """JetStream compresses a block once it is full, so the last block and its readings are left out."""
    broker, port = Broker(folder / "nats"), free_port()
    try:
        broker.spawn([CACHE / "peers/bin/nats-server", "-js", "-sd", ".", "-a", "127.0.0.1", "-p", str(port)], port)
        with socket.create_connection(("127.0.0.1", port), 60) as server, server.makefile("rb") as replies:
            def call(subject: str, payload: bytes) -> None:
                server.sendall(b"PUB %s reply %d\r\n%s\r\n" % (subject.encode(), len(payload), payload))
                while not replies.readline().startswith(b"MSG"):
                    pass
                if b'"error"' in (reply := replies.readline()):
                    raise RuntimeError(reply.decode())

            server.sendall(b'CONNECT {"verbose":false}\r\nSUB reply 1\r\n')
            stream = {"name": "S", "subjects": ["plant.>", "application.>"], "compression": "s2", "max_bytes": 1 << 30}
            call("$JS.API.STREAM.CREATE.S", json.dumps(stream).encode())
            # Each message has 30 bytes of framing, and a block 8 MiB.
            count = (8 << 20) * len(readings) // sum(30 + len(topic) + len(payload) for topic, _, payload in readings)
            for topic, _, payload in itertools.islice(itertools.cycle(readings), count + 1_000):
                call(topic.replace("/", "."), payload)
        time.sleep(2)
        return next(broker.folder.glob("**/1.blk")).stat().st_size / count
    finally:
        broker.stop()


def victoria(folder: pathlib.Path, readings: list[Reading]) -> float:
    broker, port = Broker(folder / "victoria"), free_port()

    def ask(path: str, body: str | None = None) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", body and body.encode(), 60) as response:
            return response.read().decode()

    try:
        broker.spawn([CACHE / "databases/usr/bin/victoria-metrics", "-storageDataPath", "data", "-httpListenAddr",
                      f"127.0.0.1:{port}"], port)
        ask("api/v1/import/prometheus", "".join(f'reading{{topic="{topic}"}} {payload.decode()} {time_ms}\n'
                                                for topic, time_ms, payload in readings))
        for step in "force_flush", "force_merge":
            time.sleep(3)
            ask(f"internal/{step}")
        time.sleep(3)
        return sum(map(float, re.findall(r"^vm_data_size_bytes\S+ (\S+)$", ask("metrics"), re.MULTILINE))) / len(readings)
    finally:
        broker.stop()


def measure(centre: Kafka) -> dict[str, dict[str, float]]:
    shapes, rows = {name: generated(payload) for name, payload in SHAPES.items()}, {}
    if path := os.environ.get("WEIR_BENCH_READINGS"):
        shapes[pathlib.Path(path).name] = recorded(path)
    if path := os.environ.get("WEIR_BENCH_UPLINKS"):
        shapes["ChirpStack uplinks"] = uplinks(path)
    for name, source in shapes.items():
        readings = list(source)
        batches, folder = [batch(*reading) for reading in readings], centre.folder.parent / "compact"
        rows[name] = {"payload": sum(len(payload) for *_, payload in readings) / len(readings), **weir(folder, batches),
                      "Kafka, zstd": kafka(centre, batches), "NATS, S2": nats(folder, readings)}
        if name == "bare number":
            rows[name]["VictoriaMetrics"] = victoria(folder, readings)
    return rows
