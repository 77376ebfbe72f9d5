"""Grows a gateway whose log is full of packs into a site of three on SD cards, while a station publishes."""
import contextlib
import os
import pathlib
import random
import re
import socket
import struct
import threading
import time

import produce
from brokers import ROOT, Weir
from growth import site_settings
from subscribing import Client, packet, text
from three import WeirNode
from tools import output

MIB = 1 << 20
LOG_MIB = int(os.environ.get("WEIR_BENCH_AGED_MIB", 1024))
# The default of `cluster.copy_rate`.
COPY_MIB_PER_S = 10
CARD_BYTES = 32 * 10**9
TOPIC, PARTITIONS = "history", 4
SENSORS, READINGS_PER_S = 200, 20


class Gateway(WeirNode):
    """A gateway with the settings of a new card. With `card`, the environment from `sd_card`, it runs on one."""
    flush_setting = "flash.card_tbw=auto"

    def __init__(self, folder: pathlib.Path, settings: list[str], card: dict[str, str]) -> None:
        self.card = card
        super().__init__(folder, [f"flash.bytes={LOG_MIB}MiB", "flash.keep_until_full=true", "mqtt.acknowledge_alone=true",
                                  f"cluster.copy_rate={COPY_MIB_PER_S}MiB", *settings], 0)

    def spawn(self, command: list[str], port: int) -> None:
        self.environment |= self.card
        super().spawn(command, port)

    def history(self) -> dict[str, int]:
        """Sums up this gateway's own replicas. They are empty until it has joined the site."""
        try:
            topics = self.status()["topics"]
        except OSError:
            if self.process.poll() is not None:
                raise RuntimeError((self.folder / "log").read_text().strip().splitlines()[-1]) from None
            topics = []
        replicas = [replica for topic in topics if topic["name"] == TOPIC for replica in topic["partitions"]]
        start, end, size = (sum(replica[key] for replica in replicas) for key in ("log_start", "durable_end", "bytes"))
        return {"records": end - start, "end": end, "bytes": size}


def sd_card(folder: pathlib.Path) -> dict[str, str]:
    """Returns the environment in which a gateway takes its disk for an SD card."""
    disk, library = folder / "mmcblk0", folder / "sd_card.so"
    (disk / "device").mkdir(parents=True, exist_ok=True)
    (disk / "device/type").write_text("SD\n")
    (disk / "size").write_text(f"{CARD_BYTES // 512}\n")
    output(["cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/clients/sd_card.c", "-ldl"])
    return {"LD_PRELOAD": str(library), "DISK_IN_SYS": str(disk)}


def readings_batch(dice: random.Random) -> bytes:
    """Returns 50 readings of 1,000 bytes. Half of each is random hex digits, so they pack to about a third."""
    records, count, now = b"", 50, int(time.time() * 1000)
    for delta in range(count):
        key = f"plant/{delta % 10}".encode()
        value = f'{{"frame":"{dice.randbytes(250).hex()}","note":"{"within range " * 37}"}}'.encode()
        body = b"\0\0" + produce.varint(delta) + produce.varint(len(key)) + key + produce.varint(len(value)) + value + b"\0"
        records += produce.varint(len(body)) + body
    tail = struct.pack(">hiqqqhii", 0, count - 1, now, now, -1, -1, -1, count) + records
    return struct.pack(">qiibI", 0, len(tail) + 9, -1, 2, produce.crc32c(tail)) + tail


def fill(gateway: Gateway) -> None:
    """Writes until the log has wrapped. The batches repeat, but too rarely for any pack to hold one twice."""
    output([Weir.version[0], "cluster", "status", "--raise-level", "--yes", "--bootstrap", f"127.0.0.1:{gateway.kafka}"])
    dice, sent = random.Random(1), 0
    batches = [readings_batch(dice) for _ in range(16)]
    client = produce.Client(gateway.kafka, TOPIC, PARTITIONS, 100)
    client.wait_leaders(0)
    while (history := gateway.history())["records"] >= 0.95 * history["end"]:
        if sent > 8 * LOG_MIB * MIB:
            raise RuntimeError(f"the log does not wrap: {history}")
        for batch in batches:
            client.set_batch(batch)
            client.call(0, 3, client.body)
            sent += client.bytes
    client.socket.close()
    before = None
    while (packing := gateway.log()["packing"]) != before:
        before = packing
        time.sleep(3)


class Device:
    """Publishes half of the station's readings with QoS 1, at random times and without waiting for responses."""

    def __init__(self, port: int, name: str) -> None:
        self.port, self.name, self.done = port, name, threading.Event()
        # By packet identifier, when each unacknowledged reading was due.
        self.due: dict[int, float] = {}
        self.sent, self.acknowledged, self.longest_wait, self.connections = 0, 0, 0.0, 0
        self.sender = threading.Thread(target=self.send, daemon=True)
        self.sender.start()

    def send(self) -> None:
        dice, client, due = random.Random(self.name), None, time.monotonic()
        while not self.done.wait(max(0.0, due - time.monotonic())):
            self.sent += 1
            identifier = self.sent % 0xFFFF + 1
            self.due[identifier] = due
            topic, payload = f"{self.name}/{self.sent % (SENSORS // 2)}", f'{{"celsius":{dice.gauss(21, 3):.1f}}}'
            try:
                client = client or self.connect()
                client.socket.sendall(packet(0x32, text(topic) + identifier.to_bytes(2, "big") + payload.encode()))
            except (OSError, ValueError):
                client = None
            due += dice.expovariate(READINGS_PER_S / 2)

    def connect(self) -> Client:
        client = Client(self.port, self.name)
        self.connections += 1
        threading.Thread(target=self.receive, args=(client,), daemon=True).start()
        return client

    def receive(self, client: Client) -> None:
        with contextlib.suppress(OSError):
            while len(puback := client.input.read(4)) == 4:
                wait = time.monotonic() - self.due.pop(int.from_bytes(puback[2:], "big"))
                self.longest_wait, self.acknowledged = max(self.longest_wait, wait), self.acknowledged + 1
        with contextlib.suppress(OSError):
            client.socket.shutdown(socket.SHUT_RDWR)

    def finish(self) -> None:
        """Stops publishing, and allows half a minute for the last acknowledgements."""
        self.done.set()
        self.sender.join()
        end = time.monotonic() + 30
        while self.due and time.monotonic() < end:
            time.sleep(0.1)


class Copy:
    """Follows the copy at a new gateway."""

    def __init__(self, gateway: Gateway, end: int) -> None:
        self.gateway, self.end = gateway, end
        self.began, self.ended = None, None
        self.received: dict[tuple[str, str], int] = {}

    def sample(self) -> None:
        """The kernel counts the bytes that each connection to a peer has received, with TLS but without TCP/IP."""
        own_clients = {f"127.0.0.1:{port}" for port in (self.gateway.kafka, self.gateway.mqtt, self.gateway.http)}
        for line in output(["ss", "-HOtinp", "state", "established"]).splitlines():
            local, remote = line.split()[2:4]
            count = re.search(r"bytes_received:(\d+)", line)
            if count and f"pid={self.gateway.pid}," in line and local not in own_clients:
                self.received[local, remote] = int(count[1])
        history, now = self.gateway.history(), time.monotonic()
        self.began = self.began or (now if history["bytes"] else None)
        self.ended = self.ended or (now if history["end"] == self.end else None)


def grow(folder: pathlib.Path) -> dict[str, float]:
    site, card = site_settings(folder), sd_card(folder)
    # The budget of a card would stretch the filling over hours.
    old = Gateway(folder / "1", [], {})
    nodes, devices = [old], []
    try:
        old.wait_ready()
        fill(old)
        before = old.history()
        old.command += [word for setting in site[1] for word in ("--set", setting)]
        old.card = card
        old.restart(lambda: None)
        old.wait_ready()
        if not old.log()["card"]:
            raise RuntimeError(f"the gateway has no budget for a card: {folder} must be on a block device")
        devices.append(Device(old.mqtt, "old"))
        began = time.monotonic()
        nodes += [Gateway(folder / str(node), site[node], card) for node in (2, 3)]
        copies = [Copy(node, before["end"]) for node in nodes[1:]]
        nodes[1].wait_ready()
        ready = time.monotonic() - began
        devices.append(Device(nodes[1].mqtt, "new"))
        while not all(copy.ended for copy in copies) or old.status()["redundancy"]["may_fail"] < 1:
            if time.monotonic() - began > 300 + 10 * LOG_MIB / COPY_MIB_PER_S:
                raise RuntimeError(f"the copy does not end: {[node.history() for node in nodes]}")
            time.sleep(0.5)
            for copy in copies:
                copy.sample()
        redundant = time.monotonic() - began
        for device in devices:
            device.finish()
        rate = before["bytes"] / MIB / max(0.5, *(copy.ended - copy.began for copy in copies))
        return {"history MiB": before["bytes"] / MIB,
                "received per byte": max(sum(copy.received.values()) for copy in copies) / before["bytes"],
                "copy MiB/s": rate, "of copy_rate": rate / COPY_MIB_PER_S, "until redundant s": redundant,
                "records before": before["records"], "records after, old gateway": old.history()["records"],
                "records after, new gateway": min(node.history()["records"] for node in nodes[1:]),
                "new gateway ready s": ready,
                **{f"longest wait s, {device.name} gateway": device.longest_wait for device in devices},
                "readings": sum(device.sent for device in devices),
                "unacknowledged": sum(device.sent - device.acknowledged for device in devices),
                "reconnects": sum(device.connections - 1 for device in devices)}
    finally:
        for device in devices:
            device.done.set()
        for node in nodes:
            node.stop()


ALL = {"aged-site": (f"A gateway with a full log of {LOG_MIB:,} MiB grows into a site on SD cards", [], {"Weir": grow})}
