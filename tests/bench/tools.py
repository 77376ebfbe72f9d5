"""Runs workloads against a broker and measures the resources that it uses."""
import json
import os
import subprocess

import device
import produce
from brokers import CACHE, ROOT, TARGET, Weir


def output(command, timeout=600):
    done = subprocess.run([str(c) for c in command], capture_output=True, text=True, timeout=timeout)
    if done.returncode:
        raise RuntimeError(f"{command[0]}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


def franz(mode, broker, *more, topic="bench"):
    return json.loads(output([CACHE / "gobench", mode, f"127.0.0.1:{broker.kafka}", topic, *more]))


def mqtt_load(mode, broker, *more):
    return json.loads(output([TARGET / "release/examples/weir-load", mode, "--addr", f"127.0.0.1:{broker.mqtt}", *more]))


def kafka_tool(name, *args):
    os.environ.setdefault("WEIR_TESTS_CACHE", str(CACHE))
    return output([ROOT / "tests/setup/kafka", "tool", name, *args])


def topic(broker, partitions, name="bench"):
    client = produce.Client(broker.kafka, name, partitions, 100)
    client.wait_leaders(0)
    client.socket.close()


def start_packing(broker: Weir) -> dict[str, int]:
    """Raises the cluster level, as a first ACL does, and returns the counters of packing once it has finished."""
    output([Weir.version[0], "acl", "add", "nobody", "read", "--mqtt", "unused", "--bootstrap", f"127.0.0.1:{broker.kafka}"])
    while True:
        packing = broker.log()["packing"]
        # The counters also stand still while the index is built, because packing yields to its reads.
        if broker.stays_quiet(2) and broker.log()["packing"] == packing:
            return packing


def spent(broker):
    """The clients are the child processes that have ended, and this one."""
    flushes, written = device.disk_counters(broker.folder)
    return {"CPU s/M": broker.cpu_s(), "of which node and disk": broker.log_cpu_s() if isinstance(broker, Weir) else None,
            "client CPU s/M": sum(os.times()[:4]), "flushes/M": flushes, "bytes written each": written and written / 1e6}


def cost(broker, before, messages):
    return {what: (after - before[what]) * 1e6 / messages
            for what, after in spent(broker).items() if after is not None}
