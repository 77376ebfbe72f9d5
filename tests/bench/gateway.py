"""Benchmarks with ten thousand devices, slow subscribers, large messages, TLS and many partitions."""
import resource
import subprocess
import time

import produce
from brokers import TARGET, Mosquitto, Nats, Rumqttd, Weir, free_port, wait_port
from tools import cost, mqtt_load, output, spent

MQTTS = [(Weir, 0), (Mosquitto, 0), (Rumqttd, 0), (Nats, 0)]
DEVICES = 10_000
MIB = 1 << 20


class WeirForMany(Weir):
    def __init__(self, folder, delay_ms=0):
        super().__init__(folder, delay_ms, [f"mqtt.connections_max={2 * DEVICES}"])


def allow_files():
    """A socket for each device, here and in the brokers that are started from here."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def memory(broker):
    """Idle; with connections that say nothing; beside a load; and when both have been gone for half a minute."""
    time.sleep(1)
    row = {"idle MiB": broker.rss_mib()}
    load = [TARGET / "release/examples/weir-load", "idle", "--addr", f"127.0.0.1:{broker.mqtt}", "--connections", DEVICES]
    devices = subprocess.Popen([str(part) for part in [*load, "--seconds", 12]], stdout=subprocess.PIPE)
    devices.stdout.readline()
    time.sleep(1)
    row["10,000 connections MiB"] = broker.rss_mib()
    mqtt_load("publish", broker, "--qos", 1, "--rate", 20_000)
    row["under load MiB"] = broker.rss_mib()
    if devices.wait():
        raise RuntimeError("not all devices were let in")
    time.sleep(30)
    return row | {"afterwards MiB": broker.rss_mib(), "of them program MiB": broker.rss_mib("RssFile")}


def reconnect(broker, devices=8_000):
    """Sessions of devices that subscribe, and then all of them at once. rumqttd leaves a third of them waiting for more
    than a minute."""
    mqtt_load("leave", broker, "--connections", devices)
    before = broker.cpu_s()
    got = mqtt_load("reconnect", broker, "--connections", devices)
    if got["refused"]:
        raise RuntimeError(f"{got['refused']} were not let in")
    return {"all are in, s": devices / got["per_s"], "p50 ms": got["p50_ms"], "p99 ms": got["p99_ms"],
            "CPU s": broker.cpu_s() - before}


def beside_slow(broker, slow=10):
    """Those who read must not notice those who do not, and the broker must not keep everything for these."""
    before = broker.rss_mib()
    got = mqtt_load("deliver", broker, "--qos", 1, "--rate", 500, "--payload", 1000, "--stalled", slow, "--seconds", 10)
    return {"delivered/s": got["per_s"], "p99 ms": got["p99_ms"], "MiB more": broker.rss_mib() - before}


def large(broker):
    before = spent(broker)
    got = mqtt_load("deliver", broker, "--qos", 1, "--connections", 1, "--window", 4, "--payload", MIB)
    # The warm-up second costs too: it is a sixth of the messages.
    bytes_sent = max(got["count"], 1) * 6 / 5 * MIB
    return {"MB/s": got["per_s"] * MIB / 1e6, "p99 ms": got["p99_ms"],
            "CPU s/GB": cost(broker, before, bytes_sent)["CPU s/M"] * 1000}


class WeirTls(Weir):
    def __init__(self, folder, delay_ms=0):
        self.tls = free_port()
        super().__init__(folder, delay_ms, [f"mqtt.listen_tls=127.0.0.1:{self.tls}"])
        self.ca = self.folder / "data/tls/ca.pem"
        wait_port(self.tls, lambda: self.process.poll() is None)
        # A new gateway generates an RSA key in the background, once in its life.
        while "weir-rsa" in output(["ps", "-Lo", "comm", self.pid]):
            time.sleep(0.1)


class MosquittoTls(Mosquitto):
    def __init__(self, folder, delay_ms=0):
        super().__init__(folder, delay_ms)
        self.end()
        self.tls, self.ca = free_port(), self.folder / "server.pem"
        output(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes",
                "-days", 2, "-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost",
                "-keyout", self.folder / "server.key", "-out", self.ca])
        with open(self.folder / "m.conf", "a") as settings:
            settings.write(f"listener {self.tls} 127.0.0.1\ncertfile {self.ca}\nkeyfile {self.folder}/server.key\n")
        self.spawn([self.version[0], "-c", str(self.folder / "m.conf")], self.tls)


def tls(broker, size, count):
    """Real clients, since the load generator has no TLS; they need more of the CPU than the broker. With QoS 1, as the
    reader is the slowest of them, and Weir drops what has QoS 0 and is not taken."""
    client = ["-h", "localhost", "-p", str(broker.tls), "--cafile", str(broker.ca), "-t", "tls/bench", "-q", "1"]
    messages = (b"x" * size + b"\n") * count
    before, begin = spent(broker), time.perf_counter()
    reader = subprocess.Popen(["mosquitto_sub", *client, "-C", str(count), "-W", "60", "-F", "%l"],
                              stdout=subprocess.DEVNULL)
    time.sleep(1)
    subprocess.run(["mosquitto_pub", *client, "-l"], input=messages, check=True)
    if reader.wait():
        raise RuntimeError("not every message arrived within a minute")
    took, costs = time.perf_counter() - begin - 1, cost(broker, before, size * count)
    return {"MB/s": size * count / took / 1e6, "CPU s/GB": costs["CPU s/M"] * 1000,
            "of which node and disk": costs.get("of which node and disk", 0) * 1000,
            "clients' CPU s/GB": costs["client CPU s/M"] * 1000,
            "bytes written a byte": costs.get("bytes written each", 0)}


def tls_rows(subjects):
    return {f"{what}: {label}": run for what, size, count in (("100 B", 100, 30_000), ("1 MB", 1_000_000, 400))
            for label, run in subjects(tls, [(WeirTls, 0), (MosquittoTls, 0)], size=size, count=count).items()}


def partitions(broker, topics=99, each=100):
    """Created a topic at a time, left alone, and there again after a restart. Weir takes 10,000, its own among them."""
    begin = time.perf_counter()
    for number in range(topics):
        client = produce.Client(broker.kafka, f"many-{number}", each, 100)
    client.wait_leaders(0)
    row = {"create s": time.perf_counter() - begin}
    time.sleep(5)
    cpu = broker.cpu_s()
    time.sleep(20)
    row |= {"idle CPU %": (broker.cpu_s() - cpu) * 5, "MiB": broker.rss_mib()}
    begin = time.perf_counter()
    broker.restart(client.socket.close)
    client.connect(broker.kafka)
    client.wait_leaders(0)
    return row | {"restart s": time.perf_counter() - begin}
