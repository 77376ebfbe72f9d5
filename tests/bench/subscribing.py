"""Measures the cost of subscribing when there are many retained messages, or many subscriptions in one session."""
import socket
import statistics
import time

from brokers import Weir


def text(value: str) -> bytes:
    return len(value).to_bytes(2, "big") + value.encode()


def packet(first: int, body: bytes) -> bytes:
    header, left = bytearray([first]), len(body)
    while left > 0x7F:
        header.append(left & 0x7F | 0x80)
        left >>= 7
    return bytes([*header, left]) + body


class Client:
    """An MQTT 3.1.1 client that waits for each response."""

    def __init__(self, port: int, client_id: str, clean: bool = True) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(packet(0x10, text("MQTT") + bytes([4, 2 * clean, 2, 88]) + text(client_id)))
        self.receive(1)

    def receive(self, count: int) -> None:
        """Reads packets of fewer than 128 bytes."""
        for _ in range(count):
            _, length = self.input.read(2)
            self.input.read(length)

    def retain(self, topics: list[str]) -> None:
        for start in range(0, len(topics), 100):
            batch = topics[start:start + 100]
            self.socket.sendall(b"".join(packet(0x33, text(topic) + bytes([0, number]) + b"1")
                                         for number, topic in enumerate(batch, 1)))
            self.receive(len(batch))

    def subscribe(self, filters: list[str], qos: int, retained: int = 0) -> None:
        self.socket.sendall(packet(0x82, b"\0\1" + b"".join(text(one) + bytes([qos]) for one in filters)))
        self.receive(1 + retained)


def among_retained(broker, count: int = 100_000) -> dict[str, float]:
    """The time from SUBSCRIBE to the one retained message that matches."""
    client = Client(broker.mqtt, "device")
    client.retain([f"plant/line{number % 50}/s{number:06}/set" for number in range(count)])
    times, cpu = [], broker.cpu_s()
    for number in range(0, count, count // 500):
        begin = time.perf_counter()
        client.subscribe([f"plant/+/s{number:06}/#"], 0, retained=1)
        times.append((time.perf_counter() - begin) * 1000)
    return {"p50 ms": statistics.median(times), "CPU ms": (broker.cpu_s() - cpu) * 1000 / len(times)}


def of_one_session(broker: Weir, count: int) -> dict[str, float]:
    """The cost of `count` subscriptions that arrive ten to a packet."""
    client = Client(broker.mqtt, "home", clean=False)
    client.subscribe(["first"], 1)
    written, cpu = broker.log()["written_bytes"], broker.cpu_s()
    for start in range(0, count, 10):
        client.subscribe([f"home/room{number}/lamp/state" for number in range(start, start + 10)], 1)
    return {"MB written": (broker.log()["written_bytes"] - written) / 1e6, "CPU s": broker.cpu_s() - cpu}
