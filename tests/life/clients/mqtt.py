"""An MQTT client on paho that reconnects by itself and lets the test wait for its results."""

import socket

import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from ..waiting import wait_until


class _Paho(paho.Client):
    def _messages_reconnect_reset_out(self):
        """Keeps QoS 2 exchanges intact over several attempts to reconnect.

        From the second attempt on, paho 2.1 would resend the PUBLISH instead of the PUBREL, which
        MQTT 5.0 forbids (4.3.3) and which makes any broker store a duplicate.
        """
        with self._out_message_mutex:
            for message in self._out_messages.values():
                if message.state == paho.mqtt_ms_resend_pubrel:
                    message.state = paho.mqtt_ms_wait_for_pubcomp
        super()._messages_reconnect_reset_out()


class MqttClient:
    def __init__(self, gateway, client_id, login, version=5, persistent=False):
        self.gateway = gateway
        self.client_id = client_id
        self.version = version
        self.messages = []
        # The reason code and the Session Present flag of each CONNACK.
        self.connacks = []
        self._results = {}
        options = {}
        if version == 5:
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval = 3600 if persistent else 0
            options = {"clean_start": not persistent, "properties": properties}
        client = self._client = _Paho(
            paho.CallbackAPIVersion.VERSION2,
            client_id,
            clean_session=None if version == 5 else not persistent,
            protocol=paho.MQTTv5 if version == 5 else paho.MQTTv311,
        )
        client.on_socket_open = _send_without_delay
        client.on_connect = self._on_connect
        client.on_message = lambda _client, _data, message: self.messages.append(message)
        client.on_publish = lambda _client, _data, mid, code, _: self._results.update({mid: code})
        client.on_subscribe = lambda _c, _data, mid, codes, _: self._results.update({mid: codes[0]})
        client.reconnect_delay_set(0.05, 0.4)
        if login:
            client.username_pw_set(*login)
        client.connect_async(*gateway.mqtt, keepalive=600, **options)
        client.loop_start()
        wait_until(lambda: self.connacks, f"{self} gets no CONNACK", "Bounded")

    def __repr__(self):
        return f"{self.client_id} (MQTT {self.version} at {self.gateway})"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    @property
    def is_connected(self):
        return self._client.is_connected()

    def wait_connected(self):
        wait_until(lambda: self.is_connected, f"{self} cannot connect", "Bounded")

    def publish(self, topic, payload, qos=1, retain=False, user_properties=()):
        """Returns a packet identifier for `result`."""
        properties = None
        if user_properties:
            properties = Properties(PacketTypes.PUBLISH)
            properties.UserProperty = list(user_properties)
        return self._client.publish(topic, payload, qos, retain, properties).mid

    def subscribe(self, topic_filter, qos=1):
        """Returns whether the subscription was granted."""
        return self.result(self._client.subscribe(topic_filter, qos)[1])

    def result(self, packet_id):
        """Waits for an acknowledgement, and returns whether it reports success."""
        wait_until(lambda: packet_id in self._results, f"{self} gets no ack", "Bounded")
        code = self._results.pop(packet_id)
        # The PUBCOMP for a repeated PUBREL, which is no error after a reconnect (MQTT 5.0,
        # 3.7.2.1). The message then counts as acknowledged, and must be in the log.
        return not code.is_failure or code == "Packet identifier not found"

    def close(self):
        self._client.disconnect()
        self._client.loop_stop()

    def _on_connect(self, _client, _data, flags, code, _properties):
        self.connacks.append((code, flags.session_present))


def _send_without_delay(_client, _data, connection):
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
