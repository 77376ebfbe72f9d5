"""MQTT devices that keep working through network faults, each in a thread of its own.

They have persistent sessions, reconnect by themselves and resend with DUP, as firmware does, and
they record what they have sent and received. All times are from `time.time()`.
"""

import itertools
import math
import random
import threading
import time
from dataclasses import dataclass, field

from ..waiting import Broken
from .mqtt_wire import Closed, MqttConnection

TOPIC = "field"
# The payload of every will.
GONE = b"gone"
# Shorter than the skew between clocks, and longer than any life.
EXPIRY_SECONDS = 1800
PAUSE_SECONDS = 0.5


@dataclass(eq=False)
class Reading:
    sensor: "Sensor"
    number: int
    topic: str
    # The gateway and the time of each PUBLISH packet.
    sends: list = field(default_factory=list)
    acked_at: float = math.inf
    # When a subscriber first received it, by the subscriber's gateway.
    heard_at: dict = field(default_factory=dict)

    @property
    def payload(self):
        return f"{self.sensor.name}#{self.number}".encode()

    @property
    def sent_at(self):
        return self.sends[0][1] if self.sends else math.inf

    @property
    def is_acked(self):
        return self.acked_at < math.inf

    @property
    def copies_max(self):
        return len(self.sends) if self.sensor.qos == 1 else 1

    def __repr__(self):
        sends = ", ".join(f"to {gateway} at {clock(at)}" for gateway, at in self.sends)
        ack = f"acknowledged at {clock(self.acked_at)}" if self.is_acked else "unacknowledged"
        return f"{self.payload.decode()} (QoS {self.sensor.qos}, sent {sends}, {ack})"


class Device:
    def __init__(self, life, name, gateway, roams):
        self.name = name
        self.gateway = gateway
        self.roams = roams
        self.random = random.Random(f"{life.seed}/{name}")
        self.version = self.random.choice([3, 5])
        self.connection = None
        # The exception that has ended the thread.
        self.error = None
        self._life = life

    def __repr__(self):
        return f"{self.name} (MQTT {self.version} at {self.gateway})"

    def start(self):
        threading.Thread(target=self._run, daemon=True).start()

    def move(self, gateway):
        """Leaves without a DISCONNECT, whatever is in flight."""
        self.gateway = gateway
        if self.connection:
            self.connection.vanish()

    def _run(self):
        while not self.error:
            try:
                self._serve(self.gateway)
            except Closed:
                time.sleep(PAUSE_SECONDS)
            except Exception as error:
                self.error = error


class Sensor(Device):
    """Publishes bursts while `is_active`, and anything that `enqueue` adds."""

    def __init__(self, life, name, gateway, qos, roams=False, retains=False):
        super().__init__(life, name, gateway, roams)
        self.qos = qos
        self.retains = retains
        self.topic = f"{TOPIC}/{name}"
        self.is_active = False
        self.readings = []
        # Readings whose exchange is not complete.
        self.pending = []
        self._numbers = itertools.count(1)

    def new_reading(self, topic=None):
        reading = Reading(self, next(self._numbers), topic or self.topic)
        self._life.readings[reading.payload] = reading
        self.readings.append(reading)
        return reading

    def enqueue(self, topic=None):
        reading = self.new_reading(topic)
        self.pending.append(reading)
        return reading

    def _serve(self, gateway):
        connection = self.connection = MqttConnection(gateway.mqtt, self.version)
        will = (f"{TOPIC}/will/{self.name}", GONE, 1) if self.qos == 1 else None
        connection.connect(self.name, persistent=True, will=will)
        while not connection.is_closed and gateway is self.gateway:
            if self.is_active and not self.pending:
                for _ in range(self.random.choice([1, 1, 3])):
                    self.enqueue()
            self._exchange(connection, gateway, list(self.pending))
            time.sleep(PAUSE_SECONDS * self.random.uniform(0.5, 1.5))
        connection.vanish()

    def _exchange(self, connection, gateway, burst):
        unacked = [reading for reading in burst if not reading.is_acked]
        for reading in unacked:
            is_resent = bool(reading.sends)
            reading.sends.append((gateway, time.time()))
            message = reading.topic, reading.payload, self.qos, self.retains
            connection.send_publish(message, reading.number, is_resent, EXPIRY_SECONDS)
        for reading in unacked if self.qos else []:
            connection.wait_accepted(reading.topic, self.qos, reading.number)
            reading.acked_at = time.time()
        for reading in burst:
            if self.qos == 2:
                connection.release(reading.number)
            self.pending.remove(reading)


class Listener(Device):
    """Subscribes to all sensors with QoS 2."""

    def __init__(self, life, name, gateway, roams=False):
        super().__init__(life, name, gateway, roams)
        self.is_subscribed = False
        # (reading, connection) pairs in the order of arrival.
        self.arrivals = []
        self.heard = set()
        self._unreleased = {}
        self._connected_to = gateway

    def append(self, arrival):
        """Serves as the inbox of its connections."""
        if arrival.retain or not (reading := self._life.readings.get(arrival.payload)):
            return
        reading.heard_at.setdefault(self._connected_to, time.time())
        self.arrivals.append((reading, arrival.connection))
        self.heard.add(reading)

    def _serve(self, gateway):
        self._connected_to = gateway
        connection = MqttConnection(gateway.mqtt, self.version, self, self._unreleased)
        self.connection = connection
        is_present = connection.connect(self.name, persistent=True)
        if self.is_subscribed and not is_present:
            raise Broken(f"{self} has lost its session", "LocalFirst")
        if not self.is_subscribed:
            connection.subscribe(f"{TOPIC}/#", 2)
            self.is_subscribed = True
        while not connection.is_closed and gateway is self.gateway:
            time.sleep(PAUSE_SECONDS)
        connection.vanish()


def clock(at):
    """Formats a time as the gateways' logs do."""
    return time.strftime("%H:%M:%S", time.gmtime(at)) + f".{int(at % 1 * 1000):03}"
