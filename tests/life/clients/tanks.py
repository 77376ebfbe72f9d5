"""The devices around an alarm: level sensors, and relays that its commands switch."""

import json
from dataclasses import dataclass

from ..waiting import eventually
from .mqtt_wire import MqttConnection

TOPIC, RELAY_PREFIX = "tanks", "drain/"
LEVEL_MAX = 80


@dataclass
class Level:
    """A reading. Serial numbers rise in the order of publishing, across all tanks."""

    serial: int
    tank: str
    level: int
    litres: int
    is_acked: bool = False

    @property
    def is_high(self):
        return self.level > LEVEL_MAX

    @property
    def payload(self):
        fields = {"serial": self.serial, "level": self.level, "litres": self.litres}
        return json.dumps(fields | {"plant": "north"}).encode()

    def __repr__(self):
        return f"reading {self.serial} of {self.tank} ({'high' if self.is_high else 'low'})"


class Retirement(Level):
    """Takes the place of a reading, and ends the alarm as a low one does."""

    def __init__(self, serial, tank):
        super().__init__(serial, tank, level=0, litres=0, is_acked=True)

    def __repr__(self):
        return f"the retirement {self.serial} of {self.tank}"


class Tank:
    """`home` is the gateway of a sensor that never moves, or None."""

    def __init__(self, name, home=None):
        self.name = f"{TOPIC}/{name}"
        self.home = home
        self.gateway = self._connection = None

    @property
    def is_connected(self):
        return self._connection and not self._connection.is_closed

    def connect(self, gateway, login):
        if gateway is self.gateway and self.is_connected:
            return
        if self._connection:
            self._connection.vanish()
        self.gateway, self._connection = gateway, MqttConnection(gateway.mqtt, 5)
        self._connection.connect(self.name.replace("/", "-"), login)

    def publish(self, reading, qos):
        self._connection.publish([(self.name, reading.payload, qos, False)])
        reading.is_acked = qos > 0


class Command:
    """A result of the alarm, as a relay or a new subscriber receives it.

    `serial` is None if a retirement has caused it.
    """

    def __init__(self, arrival):
        row = json.loads(arrival.payload)
        self.arrival = arrival
        self.tank = arrival.topic.removeprefix(RELAY_PREFIX)
        self.serial, self.edition, self.is_raised = row["serial"], row["edition"], row["ALARM"]

    def __repr__(self):
        return f"{'on' if self.is_raised else 'off'} for reading {self.serial} of {self.tank}"


class Relay:
    """Stays at one gateway, with a persistent session, and has an output for each tank."""

    def __init__(self, name, gateway):
        self.name = name
        self.gateway = gateway
        self.connection = None
        self.reset()

    def __repr__(self):
        return f"{self.name} at {self.gateway}"

    def reset(self):
        """Forgets its outputs, and starts a new session when it next connects."""
        if self.connection:
            self.connection.vanish()
        self.connection, self._inbox, self._is_subscribed = None, [], False

    @property
    def commands(self):
        return [Command(arrival) for arrival in list(self._inbox)]

    def last_command(self, tank):
        return next((it for it in reversed(self.commands) if it.tank == tank), None)

    def is_on(self, tank):
        command = self.last_command(tank)
        return bool(command and command.is_raised)

    def connect(self, login):
        if not self.connection or self.connection.is_closed:
            eventually(lambda: self._open(login))

    def _open(self, login):
        if not self._is_subscribed:
            eraser = MqttConnection(self.gateway.mqtt, 5)
            eraser.connect(self.name, login)
            eraser.disconnect()
        self.connection = MqttConnection(self.gateway.mqtt, 5, self._inbox)
        if not self.connection.connect(self.name, login, persistent=True):
            self._is_subscribed = False
            self.connection.subscribe(RELAY_PREFIX + "#", 1)
            self._is_subscribed = True
