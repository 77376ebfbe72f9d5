"""What the flush budget of a new card of 32 GB costs the clients of a station, on one gateway and on a site of three.

The station has 200 sensors that publish every 10 seconds with QoS 1, a persistent QoS 1 subscriber to everything, a
consumer group, a mirror, a query that passes on a quarter of the readings, and an alarm with a relay. It runs
throughout, and has used up the saved flushes before anything is measured. On a site, the clients use different gateways.
"""
import contextlib
import json
import os
import pathlib
import random
import socket
import statistics
import subprocess
import threading
import time
import urllib.request

from aged import Gateway, sd_card
from brokers import Weir
from growth import site_settings
from subscribing import Client, packet, text
from tools import output

SECONDS = int(os.environ.get("WEIR_BENCH_STATION_SECONDS", "900"))
SENSORS, READINGS_PER_S = 200, 20
YEAR_S = 31_557_600
HISTORY_RECORDS = 400_000
QUERIES = """
CREATE STREAM warm AS SELECT key, temperature FROM sensors WHERE temperature > 26;
CREATE STREAM alarms AS SELECT key, temperature FROM sensors WHERE temperature > 80;
"""
DOWNLINK = '[[mqtt.downlink]]\ntopic = "alarms"\nto = "relay"\n'


def publish(topic: str, payload: str, qos: int = 1) -> bytes:
    return packet(0x30 | qos << 1, text(topic) + b"\0\1" * qos + payload.encode())


def receive_message(client: Client) -> None:
    """Reads a PUBLISH of fewer than 128 bytes, and acknowledges it."""
    first, length = client.input.read(2)
    body = client.input.read(length)
    if first & 2:
        start = 2 + int.from_bytes(body[:2], "big")
        client.socket.sendall(packet(0x40, body[start:start + 2]))


class CardGateway(Gateway):
    def __init__(self, folder: pathlib.Path, settings: list[str], card: dict[str, str], configuration: str) -> None:
        self.configuration = configuration
        super().__init__(folder, settings, card)

    def spawn(self, command: list[str], port: int) -> None:
        (self.folder / "weir.toml").write_text(self.configuration)
        super().spawn([*command, "--config", "weir.toml"], port)

    def weir(self, *words: str) -> None:
        output([Weir.version[0], *words, "--bootstrap", f"127.0.0.1:{self.kafka}"])

    def sql(self, statements: str) -> None:
        output([Weir.version[0], "sql", "--http", f"127.0.0.1:{self.http}", statements])


class Sensors(threading.Thread):
    """Publishes at random times, and notes how long each acknowledgement takes."""

    def __init__(self, gateways: list[CardGateway]) -> None:
        super().__init__(daemon=True)
        self.clients = [Client(gateways[number % len(gateways)].mqtt, f"sensor-{number}") for number in range(SENSORS)]
        self.done, self.waits = threading.Event(), []

    def run(self) -> None:
        dice, due = random.Random(1), time.monotonic()
        for number in range(1 << 60):
            due += dice.expovariate(READINGS_PER_S)
            if self.done.wait(max(0.0, due - time.monotonic())):
                return
            reading = {"temperature": round(dice.uniform(15, 30), 1), "humidity": dice.randrange(30, 70), "battery": 97}
            message = publish(f"plant/sensor{number % SENSORS:03}", json.dumps(reading))
            threading.Thread(target=self.send, args=(self.clients[number % SENSORS], message), daemon=True).start()

    def send(self, client: Client, message: bytes) -> None:
        began = time.monotonic()
        with contextlib.suppress(OSError, ValueError):
            client.socket.sendall(message)
            client.receive(1)
            self.waits.append(time.monotonic() - began)


class Station:
    """The gateways and their steady clients, all of which `stack` ends."""

    def __init__(self, stack: contextlib.ExitStack, folder: pathlib.Path, is_site: bool, mirror: str, has_card: bool) -> None:
        folder.mkdir(parents=True)
        settings, card = site_settings(folder).values() if is_site else [[]], sd_card(folder) if has_card else {}
        self.gateways = [CardGateway(folder / str(node), one, card, DOWNLINK + mirror) for node, one in enumerate(settings)]
        self.first, self.last = self.gateways[0], self.gateways[-1]
        for gateway in self.gateways:
            stack.callback(gateway.stop)
        for gateway in self.gateways:
            gateway.wait_ready()
        if bool(self.first.log()["card"]) != has_card:
            raise RuntimeError(f"{folder} must be on a block device that is no card itself")
        self.first.weir("cluster", "status", "--raise-level", "--yes")
        self.sensors = Sensors(self.gateways)
        self.sensors.start()
        stack.callback(self.sensors.done.set)
        while not self.sensors.waits:
            time.sleep(0.1)
        self.first.sql(QUERIES)
        for command in (["mosquitto_sub", "-p", str(self.last.mqtt), "-c", "-i", "hub", "-q", "1", "-t", "#"],
                        ["kcat", "-b", f"127.0.0.1:{self.first.kafka}", "-q", "-G", "dashboard", "sensors"]):
            client = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            stack.callback(client.kill)

    def use_up_savings(self) -> None:
        """Waits until a third of the commits of each gateway have waited for its budget."""
        for gateway in self.gateways:
            before = gateway.log()
            for _ in range(60):
                time.sleep(5)
                now = gateway.log()
                if 3 * (now["cap_waits"] - before["cap_waits"]) > now["flushes"] - before["flushes"]:
                    break
                before = now

    def card_life(self) -> dict[str, float]:
        began, first, before = time.monotonic(), len(self.sensors.waits), [it.log() for it in self.gateways]
        time.sleep(SECONDS)
        after, seconds, waits = [it.log() for it in self.gateways], time.monotonic() - began, self.sensors.waits[first:]

        def rate(count) -> float:
            return max(count(new) - count(old) for old, new in zip(before, after, strict=True)) / seconds

        # Each slot is zeroed only once in the card's life.
        programmed = rate(lambda log: log["programmed_bytes"] - log["zeroed_bytes"])
        return {"flushes/s": rate(lambda log: log["flushes"]), "programmed GB/day": programmed * 86_400 / 1e9,
                "card life, years": after[0]["card"]["endurance_bytes"] / programmed / YEAR_S, **latencies(waits)}

    def switch(self, qos: int) -> dict[str, float]:
        lamp, switch = Client(self.last.mqtt, f"lamp-{qos}"), Client(self.first.mqtt, f"switch-{qos}")
        lamp.subscribe([f"hall/lamp{qos}"], qos)
        return self.repeat(30, 0.7, lambda: switch.socket.sendall(publish(f"hall/lamp{qos}", "toggle", qos)),
                           lambda: receive_message(lamp))

    def alarm(self, qos: int) -> dict[str, float]:
        relay, freezer = Client(self.last.mqtt, f"relay-{qos}"), Client(self.first.mqtt, f"freezer-{qos}")
        relay.subscribe(["relay"], 1)
        with relay.socket:
            return self.repeat(12, 3, lambda: freezer.socket.sendall(publish("plant/freezer", '{"temperature":99}', qos)),
                               lambda: receive_message(relay))

    def battery_device(self) -> dict[str, float]:
        def wake() -> None:
            will = text("door/state") + text("offline")
            with socket.create_connection(("127.0.0.1", self.first.mqtt), timeout=60) as device:
                device.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for request, length in ((packet(0x10, text("MQTT") + b"\4\x0c\0\x3c" + text("door") + will), 4),
                                        (packet(0x82, b"\0\1" + text("door/set") + b"\1"), 5),
                                        (publish("door/contact", "open"), 4)):
                    device.sendall(request)
                    device.recv(length, socket.MSG_WAITALL)
                device.sendall(packet(0xE0, b""))

        return self.repeat(15, 1, wake, lambda: None)

    def poller(self) -> dict[str, float]:
        poller, began, waits = Client(self.first.mqtt, "poller"), time.monotonic(), []
        while (now := time.monotonic()) < began + 40:
            poller.socket.sendall(publish(f"plant/register{len(waits) % 200}", "21.5"))
            poller.receive(1)
            waits.append(time.monotonic() - now)
            time.sleep(max(0.0, began + len(waits) / READINGS_PER_S - time.monotonic()))
        return {"per second": len(waits) / 40, **latencies(waits)}

    def new_query(self) -> dict[str, float]:
        self.first.weir("topic", "create", "history", "--partitions", "4")
        lines = "".join(f'plant/{n % SENSORS}:{{"temperature":{n % 300 / 10}}}\n' for n in range(HISTORY_RECORDS))
        subprocess.run(["kcat", "-b", f"127.0.0.1:{self.first.kafka}", "-P", "-t", "history", "-K", ":"],
                       input=lines.encode(), check=True)
        began = time.monotonic()
        self.first.sql("CREATE STREAM fahrenheit AS SELECT key, temperature * 1.8 + 32 AS value FROM history")
        while max(records_read(gateway, "history") for gateway in self.gateways) < HISTORY_RECORDS:
            if time.monotonic() > began + 600:
                raise RuntimeError("the query does not get through the history")
            time.sleep(0.1)
        return {"per second": HISTORY_RECORDS / (time.monotonic() - began)}

    @staticmethod
    def repeat(count: int, pause_s: float, start, finish) -> dict[str, float]:
        dice, waits = random.Random(count), []
        for _ in range(count):
            time.sleep(pause_s * dice.uniform(0.5, 1.5))
            began = time.monotonic()
            start()
            finish()
            waits.append(time.monotonic() - began)
        return latencies(waits)


def latencies(waits: list[float]) -> dict[str, float]:
    return {"p50 ms": 1000 * statistics.median(waits), "longest ms": 1000 * max(waits)}


def records_read(gateway: CardGateway, topic: str) -> int:
    with urllib.request.urlopen(f"http://127.0.0.1:{gateway.http}/api/v1/queries", timeout=10) as response:
        return sum(query["records_in"] for query in json.load(response) if topic in query["inputs"])


def measure(centre) -> dict[str, dict[str, float]]:
    rows = {}
    for is_site, where in (False, "one gateway"), (True, "a site"):
        name = where.replace(" ", "-")
        mirror = (f'[[mirror]]\nname = "central"\nbootstrap = ["127.0.0.1:{centre.kafka}"]\ntopics = ["sensors"]\n'
                  f'prefix = "{name}."\n')
        with contextlib.ExitStack() as stack:
            station = Station(stack, centre.folder / name, is_site, mirror, True)
            station.use_up_savings()
            rows[f"{where}, the station"] = station.card_life()
            for qos in 0, 1:
                rows[f"{where}, a switch and its lamp, QoS {qos}"] = station.switch(qos)
                rows[f"{where}, an alarm and its relay, QoS {qos}"] = station.alarm(qos)
            rows[f"{where}, a battery device"] = station.battery_device()
            rows[f"{where}, a poller"] = station.poller()
            rows[f"{where}, a new query"] = station.new_query()
        with contextlib.ExitStack() as stack:
            station = Station(stack, centre.folder / f"{name}-disk", is_site, "", False)
            rows[f"{where}, a new query without a budget"] = station.new_query()
    return rows
