"""Measures the memory, flash space and flushes that offline MQTT sessions use."""
import time

from brokers import Weir
from tools import mqtt_load

SETTINGS = ["mqtt.sessions_max=30000"]


def on_weir(case):
    def run(folder):
        broker = Weir(folder / "broker", settings=SETTINGS)
        try:
            return case(broker)
        finally:
            broker.stop()
    return run


def rests(broker):
    """What was freed is given back within 20 s, and the tail cache shrinks in as many."""
    time.sleep(42)
    return broker.rss_mib()


def restarted(broker):
    broker.restart(lambda: None)
    broker.wait_ready()
    return rests(broker)


def memory(broker, sessions=27_000):
    before = rests(broker)
    mqtt_load("leave", broker, "--connections", sessions)
    away = rests(broker)
    after = restarted(broker)
    return {"bytes a session": (away - before) * 2**20 / sessions,
            "after a restart": (after - before) * 2**20 / sessions}


def written(broker):
    log = broker.log()
    return log["written_bytes"], log["payload_bytes"]


def offline(sessions):
    """A million messages on a topic to which so many sessions are subscribed."""
    def run(broker):
        if sessions:
            mqtt_load("leave", broker, "--connections", sessions)
        options = ["--qos", 1, "--rate", 50_000, "--warmup", 0]
        mqtt_load("publish", broker, *options, "--seconds", 2)
        before, memory = written(broker), rests(broker)
        sent = mqtt_load("publish", broker, *options, "--seconds", 20)["count"]
        after = written(broker)
        return {"messages": sent, "bytes on flash a message": (after[0] - before[0]) / sent,
                "MiB more in memory": rests(broker) - memory}
    return run


def idle(broker, sessions=10_000, minutes=60):
    """A new site writes once more ten minutes after its first start: which release's records it may hold."""
    mqtt_load("leave", broker, "--connections", sessions)
    time.sleep(11 * 60)
    before = broker.log()["flushes"]
    time.sleep(minutes * 60)
    return {"minutes": minutes, "flushes": broker.log()["flushes"] - before}


MEMORY = {"27,000 sessions": on_weir(memory)}
OFFLINE = {f"{sessions:,} sessions": on_weir(offline(sessions)) for sessions in (1000, 0)}
IDLE = {"10,000 sessions": on_weir(idle)}
