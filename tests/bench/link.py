"""The bytes that a mobile operator would bill for Weir's mirror and for a Mosquitto bridge.

All rows run at the same time, each gateway in its own network namespace. WEIR_BENCH_LINK_SECONDS sets the length of
the measurement [300]. Use an hour or more to see traffic that is rarer than that.
"""
import collections
import contextlib
import os
import random
import socket
import struct
import subprocess
import time

from brokers import Kafka, Mosquitto, Weir
from namespaces import CENTRE, Namespace
from produce import string
from tools import output

SECONDS = int(os.environ.get("WEIR_BENCH_LINK_SECONDS", "300"))
MONTH_S = 30 * 86_400
TICKS_PER_SECOND = 20
# Readings per second of all sensors together, and the number of sensors.
LOADS = {"idle": (0, 1), "one in 10 s": (0.1, 1), "one in 10 s, 10 sensors": (0.1, 10), "1/s": (1, 1),
         "1/s, 10 sensors": (1, 10), "20/s": (20, 1)}
# The ports are fixed, because the centre has a network of its own.
KAFKA_PORTS, MQTT_PORTS = {False: 9092, True: 9093}, {False: 1883, True: 8883}

Sample = collections.namedtuple("Sample", "time bytes packets")


def certificates(folder):
    """Writes ca.pem, and centre.pem with the centre's key and certificate."""
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", 2]
    output([*new, "-subj", "/CN=CA", "-keyout", folder / "ca.key", "-out", folder / "ca.pem"])
    output([*new, "-subj", f"/CN={CENTRE}", "-CA", folder / "ca.pem", "-CAkey", folder / "ca.key",
            "-addext", f"subjectAltName=IP:{CENTRE}", "-addext", "basicConstraints=CA:FALSE",
            "-keyout", folder / "centre.key", "-out", folder / "centre.crt"])
    (folder / "centre.pem").write_text((folder / "centre.key").read_text() + (folder / "centre.crt").read_text())


class CentralKafka(Kafka):
    def __init__(self, folder):
        listeners = f"PLAINTEXT://{CENTRE}:{KAFKA_PORTS[False]},SSL://{CENTRE}:{KAFKA_PORTS[True]}"
        self.properties = (
            f"listeners={listeners},CONTROLLER://127.0.0.1:9094\nadvertised.listeners={listeners}\n"
            "controller.quorum.voters=1@127.0.0.1:9094\n"
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT\n"
            f"ssl.keystore.type=PEM\nssl.keystore.location={folder.parent}/centre.pem\n")
        super().__init__(folder)


class ConfiguredMosquitto(Mosquitto):
    def __init__(self, folder, settings):
        self.more = settings
        super().__init__(folder)

    def spawn(self, command, port):
        with open(self.folder / "m.conf", "a") as settings:
            settings.write(self.more)
        super().spawn(command, port)


class MirroringWeir(Weir):
    """A gateway with a configuration file, which is read again at each restart."""

    def __init__(self, folder, configuration, bytes_max="64MiB", data="data"):
        self.configuration = configuration
        super().__init__(folder, bytes_max=bytes_max, data=data)

    def spawn(self, command, port):
        (self.folder / "weir.toml").write_text(self.configuration)
        super().spawn([*command, "--config", "weir.toml"], port)


class Gateway:
    """One row: a broker in its own namespace, with sensors that publish to it."""
    batches = False

    def __init__(self, folder, namespace, number, load, tls):
        self.folder, self.namespace, self.name = folder, namespace, f"gw{number:02}"
        self.rate, self.sensors = LOADS[load]
        self.published, self.value, self.random = 0, 21.5, random.Random(number)
        with namespace.entered():
            self.broker = self.start(tls)

    def connect(self):
        with self.namespace.entered():
            self.socket = socket.create_connection(("127.0.0.1", self.broker.mqtt))
        self.send(0x10, string("MQTT") + b"\x04\x02\0\0" + string("sensors"))
        if self.socket.recv(4) != b"\x20\x02\0\0":
            raise RuntimeError(f"{self.name} rejected the MQTT connection")

    def send(self, kind, body):
        self.socket.sendall(bytes([kind, len(body)]) + body)

    def publish(self):
        """Sends a reading of 30 bytes with QoS 1."""
        self.value = min(max(self.value + self.random.uniform(-0.2, 0.2), 10), 99)
        reading = f'{{"ts":{int(time.time() * 1000)},"v":{self.value:.2f}}}'
        topic = f"plant/line{self.published % self.sensors}/temp"
        self.send(0x32, string(topic) + struct.pack(">H", self.published % 65_535 + 1) + reading.encode())
        self.published += 1
        with contextlib.suppress(BlockingIOError):
            self.socket.recv(4096, socket.MSG_DONTWAIT)

    def sample(self):
        return Sample(time.monotonic(), *self.namespace.traffic())


class Mirror(Gateway):
    label, settings = "Weir", ""

    def start(self, tls):
        ca = f'tls = true\nca = "{self.folder}/ca.pem"\n' if tls else ""
        return MirroringWeir(self.folder / self.name, (
            f'[[mirror]]\nname = "central"\nbootstrap = ["{CENTRE}:{KAFKA_PORTS[tls]}"]\ntopics = ["sensors"]\n'
            f'prefix = "{self.name}."\n{ca}{self.settings}'))

    def delivered(self):
        with self.namespace.entered():
            return self.broker.status()["mirror"]["routes"][0]["records"]


class MeteredMirror(Mirror):
    label, settings, batches = "Weir, metered", 'link = "metered"\n', True


class Bridge(Gateway):
    label = "Mosquitto bridge"

    def start(self, tls):
        ca = f"bridge_cafile {self.folder}/ca.pem\n" if tls else ""
        return ConfiguredMosquitto(self.folder / self.name, (
            f"connection {self.name}\naddress {CENTRE}:{MQTT_PORTS[tls]}\ntopic plant/# out 1 \"\" {self.name}/\n{ca}"))

    def delivered(self):
        return (self.folder / "received").read_text().count(f"{self.name}/")


def start_centre(folder, stack):
    centre = Namespace()
    stack.callback(centre.close)
    certificates(folder)
    with centre.entered():
        output(["ip", "address", "add", CENTRE, "dev", "lo"])
        stack.callback(CentralKafka(folder / "kafka").stop)
        mosquitto = ConfiguredMosquitto(folder / "mosquitto", (
            f"listener {MQTT_PORTS[False]} {CENTRE}\nlistener {MQTT_PORTS[True]} {CENTRE}\n"
            f"certfile {folder}/centre.crt\nkeyfile {folder}/centre.key\n"))
        stack.callback(mosquitto.stop)
        command = ["mosquitto_sub", "-h", "127.0.0.1", "-p", str(mosquitto.mqtt), "-t", "+/plant/#", "-F", "%t"]
        with open(folder / "received", "w") as received:
            subscriber = stack.enter_context(subprocess.Popen(command, stdout=received))
        stack.callback(subscriber.kill)
    return centre


def warm_up(gateways):
    """Sends one reading per sensor, so that connecting and creating topics are not counted."""
    for gateway in gateways:
        gateway.connect()
        for _ in range(gateway.sensors):
            gateway.publish()
    deadline = time.monotonic() + 300
    for gateway in gateways:
        while gateway.delivered() < gateway.published:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{gateway.name}: the first readings did not arrive")
            time.sleep(1)
    time.sleep(2)


def watch(gateways):
    """Runs the load and returns the first and last sample of each gateway.

    A gateway that sends once a minute is measured from the end of its first transaction to the end of its last.
    Otherwise the result would depend on where the window cuts its cycle.
    """
    first = {gateway: gateway.sample() for gateway in gateways}
    cycles = {gateway: [] for gateway in gateways if gateway.batches and gateway.rate}
    previous, counted = dict(first), {gateway: gateway.published for gateway in cycles}
    begin = time.monotonic()
    for tick in range(SECONDS * TICKS_PER_SECOND):
        time.sleep(max(begin + tick / TICKS_PER_SECOND - time.monotonic(), 0))
        for gateway in gateways:
            if gateway.rate and tick % round(TICKS_PER_SECOND / gateway.rate) == 0:
                gateway.publish()
        for gateway, ends in cycles.items() if tick % TICKS_PER_SECOND == 0 else ():
            sample, before = gateway.sample(), previous[gateway]
            previous[gateway] = sample
            is_quiet_again = sample.bytes == before.bytes != (ends or [first[gateway]])[-1].bytes
            if is_quiet_again and (delivered := gateway.delivered()) > counted[gateway]:
                counted[gateway] = delivered
                ends.append(sample)
    windows = {gateway: (first[gateway], gateway.sample()) for gateway in gateways}
    return windows | {gateway: (ends[0], ends[-1]) for gateway, ends in cycles.items() if len(ends) > 1}


def figures(gateway, first, last):
    if gateway.published - gateway.delivered() > gateway.rate * (75 if gateway.batches else 15):
        raise RuntimeError(f"{gateway.name} ({gateway.label}) fell behind, so its bytes would be too low")
    seconds, count = last.time - first.time, last.bytes - first.bytes
    row = {"MB a month": count / seconds * MONTH_S / 1e6}
    if gateway.rate:
        readings = seconds * gateway.rate
        row |= {"bytes a reading": count / readings, "packets a reading": (last.packets - first.packets) / readings}
    return row


def measure(folder):
    folder = folder / "link"
    folder.mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        centre, rows = start_centre(folder, stack), {}
        for load in LOADS:
            for tls in (False, True):
                for kind in (Bridge, Mirror, MeteredMirror):
                    namespace = Namespace()
                    stack.callback(namespace.close)
                    namespace.connect_to(centre, len(rows))
                    gateway = kind(folder, namespace, len(rows), load, tls)
                    stack.callback(gateway.broker.stop)
                    rows[f"{load}{', TLS' * tls}: {kind.label}"] = gateway
        warm_up(rows.values())
        windows = watch(rows.values())
        return {label: figures(gateway, *windows[gateway]) for label, gateway in rows.items()}
