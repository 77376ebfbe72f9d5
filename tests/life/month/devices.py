"""The 200 devices of a building, and the phones of its staff.

Topics and payloads follow the vendors' manuals: Zigbee2MQTT's "MQTT Topics and Messages", Tasmota's
"MQTT", Shelly's "Gen1 API" and "Gen2 MQTT", and the Sparkplug 3.0 specification.
"""

import json
import random
import struct
import time

from ..clients.mqtt_wire import MqttConnection

LOGIN = "device", "password-of-device"
FREEZER, SIREN = "zigbee2mqtt/freezer", "siren/"
# More than the second within which a gateway takes several records for one reading.
DOOR_SECONDS = 1.1


class Client:
    """One MQTT connection, whose firmware reconnects to the next gateway that runs."""

    version, is_persistent, will = 3, False, None

    def __init__(self, month, name):
        self.name = name
        self.random = random.Random(f"{month.seed}/{name}")
        self.gateway = self.random.choice(month.site.gateways)
        self.connection = None
        self.is_dead = False
        self.inbox = []
        self._month = month

    def connect(self):
        if self.connection and not self.connection.is_closed:
            return
        if self.gateway not in self._month.site.running:
            self.gateway = self.random.choice(self._month.site.running)
        connection = MqttConnection(self.gateway.mqtt, self.version, self.inbox)
        connection.connect(self.name, LOGIN, self.is_persistent, will=self.will)
        try:
            self.greet(connection)
        except BaseException:
            connection.vanish()
            raise
        self.connection = connection

    def visit(self):
        """Does what the device does in the hours that one visit stands for."""
        if not self.is_dead:
            self.connect()
            self.connection.publish(self.readings())

    def die(self):
        self.is_dead = True
        self.connection.vanish()

    def greet(self, connection):
        pass

    def readings(self):
        return []

    def near(self, mean):
        return round(self.random.gauss(mean, 1), 1)


def message(topic, payload, qos=0, retain=False):
    if not isinstance(payload, (bytes, str)):
        payload = json.dumps(payload, separators=(",", ":"))
    return topic, payload if isinstance(payload, bytes) else payload.encode(), qos, retain


class Zigbee2Mqtt(Client):
    """A bridge for 104 devices: plugs, battery thermometers, door contacts and a freezer."""

    will = "zigbee2mqtt/bridge/state", b'{"state":"offline"}', 1, True

    def __init__(self, month):
        super().__init__(month, "zigbee2mqtt")
        self.plugs = [f"zigbee2mqtt/plug-{n}" for n in range(43)]
        self.thermometers = [f"zigbee2mqtt/room-{n}" for n in range(40)]
        self.doors = [f"zigbee2mqtt/door-{n}" for n in range(20)]
        self.freezer = {"temperature": -19.5}

    def greet(self, connection):
        names = [*self.plugs, *self.thermometers, *self.doors, FREEZER]
        connection.subscribe("zigbee2mqtt/+/set", 0)
        retained = {
            "zigbee2mqtt/bridge/state": {"state": "online"},
            "zigbee2mqtt/bridge/info": {"version": "2.6.0", "permit_join": False},
            "zigbee2mqtt/bridge/devices": [{"friendly_name": name[12:]} for name in names],
        }
        for number, name in enumerate(names):
            retained[f"{name}/availability"] = {"state": "online"}
            discovery = f"homeassistant/sensor/0x{number:016x}/linkquality/config"
            retained[discovery] = {"state_topic": name, "unit_of_measurement": "lqi"}
        connection.publish([message(topic, it, 0, True) for topic, it in retained.items()])

    def readings(self):
        found = [self._state(it, state="ON", power=self.near(60)) for it in self.plugs]
        # Half of the thermometers save their battery, and report once a day.
        found += [
            self._state(name, temperature=self.near(21), humidity=self.near(45), battery=87)
            for number, name in enumerate(self.thermometers)
            if number % 2 or self._month.is_morning
        ]
        if self.random.random() < 0.3:
            found.append(message("zigbee2mqtt/bridge/logging", {"level": "info", "message": "ok"}))
        return [*found, self._state(FREEZER, **self.freezer)]

    def visit(self):
        super().visit()
        if self._month.is_morning:
            self._use_doors()

    def _use_doors(self):
        """Most doors are used in bursts, with days between them."""
        used = [door for n, door in enumerate(self.doors) if self.random.random() < 1 / (1 + n)]
        for turn in range(self.random.choice([2, 2, 4])):
            time.sleep(DOOR_SECONDS * (turn > 0))
            states = [self._state(door, contact=turn % 2 == 1, battery=100) for door in used]
            self.connection.publish(states)

    def _state(self, name, **fields):
        return message(name, fields | {"linkquality": self.random.randrange(40, 200)})


class Tasmota(Client):
    def __init__(self, month, number):
        super().__init__(month, f"tasmota_{number:06X}")
        self.will = f"tele/{self.name}/LWT", b"Offline", 1, True
        self.topics = [f"tele/{self.name}/SENSOR", f"tele/{self.name}/STATE"]

    def greet(self, connection):
        connection.subscribe(f"cmnd/{self.name}/#", 0)
        discovery = f"tasmota/discovery/A4CF12{self.name[-6:]}"
        connection.publish(
            [
                message(self.will[0], "Online", 0, True),
                message(f"cmnd/{self.name}/POWER", ""),
                message(f"tele/{self.name}/INFO1", {"Info1": {"Module": "Sonoff Pow R2"}}),
                message(f"stat/{self.name}/RESULT", {"POWER": "ON"}),
                message(f"stat/{self.name}/POWER", "ON"),
                message(f"{discovery}/config", {"t": self.name, "ver": 1}, 0, True),
                message(f"{discovery}/sensors", {"sn": {"ENERGY": {"Power": 0}}}, 0, True),
            ]
        )

    def readings(self):
        now = {"Time": time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(self._month.now))}
        energy = {"ENERGY": {"Power": self.near(46), "Voltage": self.near(230)}}
        state = {"POWER": "ON", "Wifi": {"RSSI": self.random.randrange(50, 90)}}
        return [message(self.topics[0], now | energy), message(self.topics[1], now | state)]


class ShellyPlug(Client):
    """The first generation publishes bare values."""

    def __init__(self, month, number):
        super().__init__(month, f"shellyplug-s-{number:06X}")
        self.will = f"shellies/{self.name}/online", b"false", 0

    def greet(self, connection):
        connection.subscribe(f"shellies/{self.name}/relay/0/command", 0)
        announcement = {"id": self.name, "model": "SHPLG-S"}
        topics = "shellies/announce", f"shellies/{self.name}/announce"
        announcements = [message(topic, announcement) for topic in topics]
        connection.publish([message(self.will[0], "true"), *announcements])

    def readings(self):
        relay = f"shellies/{self.name}/relay/0"
        return [message(relay, "on"), message(f"{relay}/power", self.near(12))]


class ShellyPlus(Client):
    def __init__(self, month, number, model="shellyplus1pm"):
        super().__init__(month, f"{model}-{number:012x}")
        self.will = f"{self.name}/online", b"false", 1, True

    def greet(self, connection):
        connection.subscribe(f"{self.name}/rpc", 1)
        connection.publish([message(self.will[0], "true", 1, True)])

    def readings(self):
        return self._notify("switch:0", {"id": 0, "output": True, "apower": self.near(800)})

    def _notify(self, component, status):
        params = {"ts": round(self._month.now, 2), component: status}
        event = {"src": self.name, "method": "NotifyStatus", "params": params}
        return [
            message(f"{self.name}/events/rpc", event, 1),
            message(f"{self.name}/status/{component}", status, 1),
        ]


class ShellyThermometer(ShellyPlus):
    """Runs on a battery: it wakes, reports, and sleeps without a DISCONNECT."""

    def __init__(self, month, number):
        super().__init__(month, number, "shellyplusht")

    def visit(self):
        super().visit()
        self.connection.vanish()

    def readings(self):
        return self._notify("temperature:0", {"id": 0, "tC": self.near(19)})


class SparkplugNode(Client):
    """An edge node with four devices."""

    def __init__(self, month, number):
        super().__init__(month, f"edge-{number}")
        self.will = self._topic("NDEATH"), self._payload("bdSeq", 0), 1

    def greet(self, connection):
        connection.subscribe(self._topic("NCMD"), 1)
        birth = message(self._topic("NBIRTH"), self._payload("bdSeq", 0))
        connection.publish([birth, *self._of_devices("DBIRTH")])

    def readings(self):
        return self._of_devices("DDATA")

    def _of_devices(self, kind):
        topics = [f"{self._topic(kind)}/pump-{number}" for number in range(4)]
        return [message(topic, self._payload("bar", self.near(4))) for topic in topics]

    def _topic(self, kind):
        return f"spBv1.0/plant/{kind}/{self.name}"

    @staticmethod
    def _payload(name, value):
        """A Protobuf message with one metric: its name, the data type Double, and its value."""
        metric = b"\x0a%c%s\x20\x0a\x69%s" % (len(name), name.encode(), struct.pack("<d", value))
        return b"\x12%c%s\x18\x00" % (len(metric), metric)


class Siren(Client):
    is_persistent = True

    def greet(self, connection):
        connection.subscribe(SIREN + "#", 1)


class Phone(Client):
    """Looks at the building now and then. With MQTT 5, its session expires after an hour."""

    is_persistent = True

    def __init__(self, month, name, version):
        super().__init__(month, name)
        self.version = version
        self._visits_away = 0

    def greet(self, connection):
        for topic_filter in SIREN + "#", "+/status/temperature:0":
            connection.subscribe(topic_filter, 1)

    def visit(self):
        self._visits_away -= 1
        if self.is_dead or self._visits_away > 0:
            return
        self.gateway = self.random.choice(self._month.site.running)
        self.connect()
        self.connection.is_alive()
        self.random.choice([self.connection.disconnect, self.connection.vanish])()
        self.inbox.clear()
        self._visits_away = self.random.choice([1, 1, 2, 6])


class Building:
    def __init__(self, month):
        self.zigbee = Zigbee2Mqtt(month)
        self.tasmotas = [Tasmota(month, number) for number in range(40)]
        self.siren = Siren(month, "siren")
        self.phones = [Phone(month, f"phone-{n}", 3 if n % 2 else 5) for n in range(6)]
        self.clients = [self.siren, *self.phones, self.zigbee, *self.tasmotas]
        self.clients += [ShellyPlug(month, number) for number in range(15)]
        self.clients += [ShellyPlus(month, number) for number in range(16)]
        self.clients += [ShellyThermometer(month, number) for number in range(8)]
        self.clients += [SparkplugNode(month, number) for number in range(4)]
