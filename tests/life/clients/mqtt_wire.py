"""One MQTT connection at the level of packets, for what client libraries hide.

It reports messages in the order of the wire, can stop reading, can vanish without a DISCONNECT,
and never reconnects by itself.
"""

import contextlib
import itertools
import math
import socket
import struct
import threading
import time
from dataclasses import dataclass, field

from paho.mqtt.packettypes import PacketTypes as Type
from paho.mqtt.properties import Properties, VariableByteIntegers

from .. import waiting
from ..waiting import Broken, NotYet

FIRST_FAILURE_CODE = 0x80
MESSAGE_EXPIRY = 0x02


class Closed(NotYet):
    """The connection has failed or ended before a response arrived."""


@dataclass
class Arrival:
    connection: "MqttConnection"
    topic: str
    payload: bytes
    qos: int
    retain: bool
    user_properties: list
    # The payload of an unreleased QoS 2 message with the same packet identifier. A client takes
    # the new message for a retransmission of that one.
    shadowed_by: bytes | None = None
    # Set once the broker is known to have read the acknowledgement.
    is_confirmed: bool = False
    at: float = field(default_factory=time.monotonic)


class MqttConnection:
    """`inbox` collects the arrivals. `unreleased` is the client's QoS 2 state, which outlives a
    connection: the payloads of the messages that await their PUBREL, by packet identifier."""

    def __init__(self, address, version, inbox=None, unreleased=None):
        self.opened_at = time.monotonic()
        self.is_closed = False
        self.closed_at = math.inf
        self.has_stalled = False
        self.version = version
        self._inbox = [] if inbox is None else inbox
        self._unreleased = {} if unreleased is None else unreleased
        self._acknowledged = []
        self._responses = {}
        self._packet_ids = itertools.count(1)
        self._is_stalled = self._is_deaf = False
        self._changed = threading.Condition()
        try:
            self._socket = socket.create_connection(address, waiting.patience)
        except OSError as error:
            raise Closed(f"{address} accepts no connection: {error}") from None
        self._socket.settimeout(None)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sending = threading.Lock()
        threading.Thread(target=self._read, daemon=True).start()

    @property
    def is_reading(self):
        return not (self.is_closed or self._is_stalled or self._is_deaf)

    @property
    def disconnect_reason(self):
        """The reason code of the broker's DISCONNECT, if it has sent one."""
        return self._responses.get((Type.DISCONNECT, b""), [None])[0]

    def connect(self, client_id, login=None, persistent=False, window=1000, will=None):
        """Returns the Session Present flag. `will` is (topic, payload, QoS[, retain])."""
        flags = 0 if persistent else 0x02
        payload = _text(client_id)
        if will:
            flags |= 0x04 | will[2] << 3 | any(will[3:]) << 5
            payload += self._properties() + _text(will[0]) + _text(will[1])
        if login:
            flags |= 0xC0
            payload += _text(login[0]) + _text(login[1])
        properties = self._properties(
            SessionExpiryInterval=3600 * persistent, ReceiveMaximum=window
        )
        header = _text("MQTT") + bytes([5 if self.version == 5 else 4, flags, 0, 0])
        self._send(Type.CONNECT, header + properties + payload)
        present, code = self._response(Type.CONNACK)[:2]
        if code:
            self.vanish()
            raise Closed(f"{client_id} is rejected with the code {code:#x}")
        return bool(present)

    def subscribe(self, topic_filter, qos):
        body = _text(topic_filter) + bytes([qos])
        if (granted := self._request(Type.SUBSCRIBE, Type.SUBACK, body)[-1]) != qos:
            raise Broken(f"{topic_filter} with QoS {qos} is answered with {granted:#x}")

    def unsubscribe(self, topic_filter):
        self._request(Type.UNSUBSCRIBE, Type.UNSUBACK, _text(topic_filter))

    def publish(self, messages):
        """Sends (topic, payload, QoS, retain) tuples back to back, then waits for all acks."""
        pending = []
        for topic, payload, qos, retain in messages:
            packet_id = self._next_packet_id() if qos else b""
            body = _text(topic) + packet_id + self._properties() + payload
            self._send(Type.PUBLISH, body, qos << 1 | retain)
            pending += [(topic, qos, packet_id)] * (qos > 0)
        for topic, qos, packet_id in pending:
            self.wait_accepted(topic, qos, int.from_bytes(packet_id, "big"))
            if qos == 2:
                self._send(Type.PUBREL, packet_id, 2)
        for _, qos, packet_id in pending:
            if qos == 2:
                self._response(Type.PUBCOMP, packet_id)

    def send_publish(self, message, packet_id, is_resent, expiry_seconds):
        """Sends a (topic, payload, QoS, retain) tuple. Only MQTT 5 carries the expiry."""
        topic, payload, qos, retain = message
        body = _text(topic) + struct.pack(">H", packet_id) * (qos > 0)
        body += struct.pack(">BBI", 5, MESSAGE_EXPIRY, expiry_seconds) * (self.version == 5)
        self._send(Type.PUBLISH, body + payload, is_resent << 3 | qos << 1 | retain)

    def wait_accepted(self, topic, qos, packet_id):
        kind = Type.PUBACK if qos == 1 else Type.PUBREC
        code = self._response(kind, struct.pack(">H", packet_id))[2:3]
        if code and code[0] >= FIRST_FAILURE_CODE:
            raise Broken(f"a publish to {topic} is rejected with the code {code[0]:#x}")

    def release(self, packet_id):
        self._send(Type.PUBREL, struct.pack(">H", packet_id), 2)
        self._response(Type.PUBCOMP, struct.pack(">H", packet_id))

    def stall(self):
        with self._changed:
            self._is_stalled = self.has_stalled = True

    def resume(self):
        with self._changed:
            self._is_stalled = False
            self._changed.notify_all()

    def is_alive(self):
        """Resumes reading, and finds out whether the broker still responds."""
        self.resume()
        try:
            self._send(Type.PINGREQ)
            self._response(Type.PINGRESP)
        except Closed:
            return False
        return True

    def abandon(self):
        """Ignores all further messages, but leaves it to the broker to close the connection."""
        with self._changed:
            self._is_deaf = True
        self.resume()

    def disconnect(self):
        """Leaves in good order: the broker has read every acknowledgement and the DISCONNECT."""
        self.abandon()
        if self.is_alive():
            for arrival in self._acknowledged:
                arrival.is_confirmed = True
        self._send(Type.DISCONNECT)
        self.wait_closed("the broker does not close a connection after DISCONNECT")

    def vanish(self):
        self.abandon()
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self.wait_closed("a socket does not close")

    def wait_closed(self, otherwise):
        with self._changed:
            if not self._changed.wait_for(lambda: self.is_closed, waiting.patience):
                raise Broken(otherwise, "Bounded")

    def _request(self, kind, response, body):
        packet_id = self._next_packet_id()
        self._send(kind, packet_id + self._properties() + body, 2)
        return self._response(response, packet_id)

    def _response(self, kind, packet_id=b""):
        key = kind, packet_id
        with self._changed:
            self._changed.wait_for(
                lambda: key in self._responses or self.is_closed, waiting.patience
            )
            if key in self._responses:
                return self._responses.pop(key)
        if self.is_closed:
            raise Closed(f"the connection ended before the {Type.Names[kind]}")
        raise Broken(f"no {Type.Names[kind]} within {waiting.patience} s", "Bounded")

    def _send(self, kind, body=b"", flags=0):
        packet = bytes([kind << 4 | flags]) + VariableByteIntegers.encode(len(body)) + body
        # The reader notices a failed connection.
        with self._sending, contextlib.suppress(OSError):
            self._socket.sendall(packet)

    def _read(self):
        with contextlib.suppress(OSError, EOFError), self._socket.makefile("rb") as stream:
            while True:
                first, body = _read_packet(stream)
                with self._changed:
                    self._changed.wait_for(lambda: not self._is_stalled)
                    self._handle(first >> 4, first & 15, body)
        with self._changed, self._sending:
            self._socket.close()
            self.is_closed, self.closed_at = True, time.monotonic()
            self._changed.notify_all()

    def _handle(self, kind, flags, body):
        if kind not in (Type.PUBLISH, Type.PUBREL):
            has_packet_id = kind not in (Type.CONNACK, Type.PINGRESP, Type.DISCONNECT)
            self._responses[kind, body[:2] if has_packet_id else b""] = body
            self._changed.notify_all()
        elif self._is_deaf:
            pass
        elif kind == Type.PUBREL:
            self._unreleased.pop(body[:2], None)
            self._send(Type.PUBCOMP, body[:2])
        else:
            self._receive(flags >> 1 & 3, bool(flags & 1), body)

    def _receive(self, qos, retain, body):
        end = 2 + int.from_bytes(body[:2], "big")
        topic, packet_id = body[2:end].decode(), body[end : end + 2] if qos else b""
        payload, user_properties = body[end + len(packet_id) :], []
        if self.version == 5 and payload[0] == 0:
            payload = payload[1:]
        elif self.version == 5:
            properties, length = Properties(Type.PUBLISH).unpack(payload)
            payload, user_properties = payload[length:], getattr(properties, "UserProperty", [])
        arrival = Arrival(self, topic, payload, qos, retain, user_properties)
        if qos == 2:
            arrival.shadowed_by = self._unreleased.get(packet_id)
            self._unreleased[packet_id] = payload
        if qos:
            self._send(Type.PUBACK if qos == 1 else Type.PUBREC, packet_id)
            self._acknowledged.append(arrival)
        if arrival.shadowed_by != payload:
            self._inbox.append(arrival)

    def _next_packet_id(self):
        return struct.pack(">H", next(self._packet_ids))

    def _properties(self, **of_connect):
        if self.version != 5:
            return b""
        if not of_connect:
            return b"\0"
        properties = Properties(Type.CONNECT)
        for name, value in of_connect.items():
            setattr(properties, name, value)
        return properties.pack()


def _text(value):
    data = value.encode() if isinstance(value, str) else value
    return struct.pack(">H", len(data)) + data


def _read_packet(stream):
    def take(count):
        if len(data := stream.read(count)) < count:
            raise EOFError
        return data

    first, length = take(1)[0], take(1)
    while length[-1] & 0x80:
        length += take(1)
    return first, take(VariableByteIntegers.decode(length)[0])
