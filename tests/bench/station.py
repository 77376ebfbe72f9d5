"""What a typical station writes to its card in a day, and what it costs in CPU and memory.

200 sensors each publish every 10 seconds. The gateway also has an MQTT subscriber, two persistent queries, a metered
mirror to Apache Kafka and fleet reports. The rows differ in their QoS and their consumer group, and all run at the same
time. WEIR_BENCH_STATION_SECONDS sets the length of the measurement [900], which is extrapolated to a day.
"""
import contextlib
import dataclasses
import json
import os
import pathlib
import random
import re
import socket
import struct
import subprocess
import time
import urllib.request

from brokers import Kafka, Weir
from link import MirroringWeir
from produce import string
from tools import output, start_packing

SECONDS = int(os.environ.get("WEIR_BENCH_STATION_SECONDS", "900"))
WARM_UP_S = 90
DAY_S = 86_400
SENSORS = 200
PERIOD_S = 10
LOG_BYTES = 8 << 30
QUERIES = """
CREATE TABLE minutes AS SELECT key, MIN(temperature), MAX(temperature), AVG(temperature) FROM sensors
  WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 5 SECONDS) GROUP BY key EMIT FINAL;
CREATE STREAM alarms AS SELECT key, temperature FROM sensors WHEN temperature > 80 UNTIL temperature < 75;
"""
BATCHING = ("-X", "fetch.min.bytes=65536", "-X", "fetch.wait.max.ms=2000")


@dataclasses.dataclass(frozen=True)
class Setup:
    qos: int
    # The options of the consumer, or None for no consumer group.
    consumer: tuple[str, ...] | None
    # The endurance that the card's life is computed from, in terabytes, and whether the gateway budgets it.
    card_tbw: int = 30
    is_budgeted: bool = False


SETUPS = {
    "QoS 0, no consumer group": Setup(0, None),
    "QoS 0, a consumer that waits up to 2 s for more": Setup(0, BATCHING),
    "QoS 0, a consumer with default settings": Setup(0, ()),
    "QoS 1": Setup(1, ()),
    # `card_tbw = "auto"` assumes 500 writes of a card's size.
    "QoS 1 on a new card of 32 GB": Setup(1, (), 16, True),
}


def mqtt_packet(first: int, body: bytes) -> bytes:
    length = bytes([len(body)]) if len(body) < 128 else bytes([len(body) & 127 | 128, len(body) >> 7])
    return bytes([first]) + length + body


def connect_sensor(port: int, client_id: str) -> socket.socket:
    sensor = socket.create_connection(("127.0.0.1", port))
    sensor.sendall(mqtt_packet(0x10, string("MQTT") + b"\4\2\0\0" + string(client_id)))
    if sensor.recv(4) != b"\x20\2\0\0":
        raise RuntimeError("the gateway rejected a sensor")
    return sensor


class StationWeir(MirroringWeir):
    def __init__(self, folder: pathlib.Path, configuration: str, setup: Setup) -> None:
        # Without a budget, an SD card gets 20 flushes a second.
        self.flush_setting = f"flash.card_tbw={setup.card_tbw}" if setup.is_budgeted else "flash.flushes_per_second=20"
        super().__init__(folder, configuration, str(LOG_BYTES))


class Station:
    """A gateway with its sensors and clients, all of which `stack` ends."""

    def __init__(self, stack: contextlib.ExitStack, folder: pathlib.Path, centre: Kafka, setup: Setup) -> None:
        self.qos, self.published, self.values = setup.qos, 0, random.Random(1)
        configuration = (f'[flash]\nkeep_until_full = true\n[fleet]\nname = "{folder.name}"\n'
                         '[[mirror]]\nname = "central"\n'
                         f'bootstrap = ["127.0.0.1:{centre.kafka}"]\ntopics = ["sensors", "alarms"]\n'
                         f'prefix = "{folder.name}."\nlink = "metered"\n')
        self.gateway = StationWeir(folder, configuration, setup)
        self.endurance = setup.card_tbw * 1e12
        stack.callback(self.gateway.stop)
        self.gateway.wait_ready()
        start_packing(self.gateway)
        self.sensors = [stack.enter_context(connect_sensor(self.gateway.mqtt, f"sensor-{number:03}"))
                        for number in range(SENSORS)]
        self.publish()
        kafka = f"127.0.0.1:{self.gateway.kafka}"
        output([Weir.version[0], "sql", "--http", f"127.0.0.1:{self.gateway.http}", QUERIES])
        clients = {"subscriber": ["mosquitto_sub", "-p", str(self.gateway.mqtt), "-t", "plant/#"]}
        if setup.consumer is not None:
            clients["consumer"] = ["kcat", "-b", kafka, "-q", "-u", *setup.consumer, "-G", "dashboard", "sensors"]
        self.outputs = [folder / name for name in clients]
        for path, command in zip(self.outputs, clients.values(), strict=True):
            client = subprocess.Popen(command, stdout=stack.enter_context(open(path, "wb")))
            stack.enter_context(client)
            stack.callback(client.kill)

    def publish(self) -> None:
        """Sends the next sensor's reading. One in 2,000 raises an alarm."""
        number, self.published = self.published % SENSORS, self.published + 1
        temperature = 85 if self.published % 2_000 == 0 else round(self.values.uniform(15, 30), 1)
        reading = json.dumps({"temperature": temperature, "humidity": self.values.randrange(30, 70), "battery": 97})
        identifier = struct.pack(">H", 1) if self.qos else b""
        if self.qos and self.published > SENSORS:
            self.sensors[number].recv(4)  # the PUBACK of its previous reading
        body = string(f"plant/line{number % 8}/sensor{number:03}") + identifier + reading.encode()
        self.sensors[number].sendall(mqtt_packet(0x30 | self.qos << 1, body))

    def counters(self) -> dict[str, float]:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.gateway.http}/metrics", timeout=10) as response:
            metrics = {name: float(value) for name, value in
                       re.findall(r"^(weir_flash_\w+) (\S+)$", response.read().decode(), re.MULTILINE)}
        # Unlike the metrics, this includes the small files beside the log.
        written = re.search(r"^write_bytes: (\d+)", pathlib.Path(f"/proc/{self.gateway.pid}/io").read_text(), re.MULTILINE)
        received = min(path.read_bytes().count(b"\n") for path in self.outputs)
        return {"time": time.monotonic(), "flushes": metrics["weir_flash_flushes_total"], "written": float(written[1]),
                "programmed": metrics["weir_flash_life_programmed_bytes_total"], "cpu": self.gateway.cpu_s(),
                "received": received, "published": self.published, "zeroed": self.gateway.log()["zeroed_bytes"]}

    def figures(self, before: dict[str, float]) -> dict[str, float]:
        grown = {name: value - before[name] for name, value in self.counters().items()}
        if grown["received"] < grown["published"] - 5 * SENSORS / PERIOD_S:
            raise RuntimeError("a client has not kept up with the readings")
        a_day = {name: value * DAY_S / grown["time"] for name, value in grown.items()}
        # Each slot is zeroed only once in the card's life.
        written, programmed = a_day["written"] - a_day["zeroed"], a_day["programmed"] - a_day["zeroed"]
        row = {"flushes/s": grown["flushes"] / grown["time"], "written GB/day": written / 1e9,
               "programmed GB/day": programmed / 1e9, "card life, years": (self.endurance - LOG_BYTES) / programmed / 365,
               "CPU %": 100 * grown["cpu"] / grown["time"], "peak MiB": self.gateway.rss_mib("VmHWM")}
        # A gateway has no forecast in its first ten minutes.
        if forecast_s := self.gateway.log()["history"]["forecast_seconds"]:
            row["history in 8 GiB, days"] = forecast_s / DAY_S
        return row


def play(stations: list[Station], seconds: int) -> None:
    start, step = time.monotonic(), PERIOD_S / SENSORS
    for tick in range(round(seconds / step)):
        time.sleep(max(0, start + tick * step - time.monotonic()))
        for station in stations:
            station.publish()


def measure(centre: Kafka) -> dict[str, dict[str, float]]:
    output([Weir.version[0], "fleet", "--bootstrap", f"127.0.0.1:{centre.kafka}", "init"])
    with contextlib.ExitStack() as stack:
        stations = [Station(stack, centre.folder / f"station-{number}", centre, setup)
                    for number, setup in enumerate(SETUPS.values())]
        play(stations, WARM_UP_S)
        before = [station.counters() for station in stations]
        play(stations, SECONDS)
        return {label: station.figures(counters)
                for label, station, counters in zip(SETUPS, stations, before, strict=True)}
