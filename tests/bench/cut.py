"""Compares a gateway that is cut off from its site with a single one, and times the merge of its backlog."""
import pathlib
import signal
import time

from brokers import Weir
from subscribing import Client, packet, text
from three import WeirSite
from tools import mqtt_load

# An hour of 20 readings a second.
BACKLOG = 72_000


def publish(client: Client, count: int) -> None:
    """Publishes with QoS 1 for 200 sensors, and waits for the acknowledgements."""
    for start in range(0, count, 100):
        numbers = range(start, min(start + 100, count))
        client.socket.sendall(b"".join(
            packet(0x32, text(f"plant/{number % 200}/temp") + bytes([0, number % 100 + 1]) + b'{"celsius":21.5}')
            for number in numbers))
        client.receive(len(numbers))


def latency(broker: Weir) -> dict[str, float]:
    got = mqtt_load("deliver", broker, "--qos", 1, "--connections", 1, "--rate", 500)
    return {"delivery p50 ms": got["p50_ms"], "delivery p99 ms": got["p99_ms"]}


def single(folder: pathlib.Path) -> dict[str, float]:
    broker = Weir(folder / "single")
    try:
        broker.wait_ready()
        return latency(broker)
    finally:
        broker.stop()


def cut_off(folder: pathlib.Path) -> dict[str, float]:
    """The other two gateways are suspended. A persistent subscriber at one of them needs the whole backlog."""
    site = WeirSite(folder / "site", settings=["mqtt.acknowledge_alone=true"])
    alone, *others = site.nodes
    try:
        office = Client(others[0].mqtt, "office", clean=False)
        office.subscribe(["plant/#"], 1)
        office.socket.close()
        sensor, pump = Client(alone.mqtt, "sensor"), Client(alone.mqtt, "pump")
        pump.subscribe(["plant/0/temp"], 0)
        publish(sensor, 1)
        pump.receive(1)
        for node in others:
            node.process.send_signal(signal.SIGSTOP)
        began = time.perf_counter()
        publish(sensor, 1)
        pump.receive(1)
        row = {"pause s": time.perf_counter() - began, **latency(alone)}
        publish(sensor, BACKLOG - alone.status()["mqtt"]["cut"]["records"])
        for node in others:
            node.process.send_signal(signal.SIGCONT)
        began = time.perf_counter()
        while alone.status()["mqtt"].get("cut"):
            time.sleep(0.05)
        return row | {"merge s": time.perf_counter() - began, "MiB at most": alone.rss_mib("VmHWM")}
    finally:
        for node in others:
            node.process.send_signal(signal.SIGCONT)
        site.stop()


ALL = {
    "site-cut": (f"A gateway is cut off, delivers 500 messages/s, and merges {BACKLOG:,} readings", ["delivery p50 ms"],
                 {"Weir, cut off": cut_off, "Weir, single": single}),
}
