"""Measures what a broker does when no client needs anything: its wake-ups, CPU time and memory."""
import pathlib
import time

from brokers import Broker
from subscribing import Client

SETTLE_S, MEASURE_S = 15, 30


def totals(broker: Broker) -> tuple[int, int]:
    """The times that its threads have gone to sleep, and their CPU time in nanoseconds."""
    sleeps = cpu_ns = 0
    for thread in pathlib.Path(f"/proc/{broker.pid}/task").iterdir():
        sleeps += int((thread / "status").read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0])
        cpu_ns += int((thread / "schedstat").read_text().split()[0])
    return sleeps, cpu_ns


def at_rest(*brokers: Broker) -> dict[str, dict[str, float]]:
    """Each broker has one MQTT client, which sends nothing."""
    clients = [Client(broker.mqtt, f"device-{broker.pid}") for broker in brokers]
    time.sleep(SETTLE_S)
    before = [totals(broker) for broker in brokers]
    time.sleep(MEASURE_S)
    rows = {}
    for number, (broker, client, (sleeps, cpu_ns)) in enumerate(zip(brokers, clients, before, strict=True), 1):
        after = totals(broker)
        rows[f"broker {number}"] = {"wake-ups/s": (after[0] - sleeps) / MEASURE_S,
                                    "CPU ms/s": (after[1] - cpu_ns) / 1e6 / MEASURE_S,
                                    "anonymous MiB": broker.rss_mib("RssAnon")}
        client.socket.close()
    return rows
