"""Deliberate violations of LocalFirst."""

from . import waiting
from .clients.field import GONE, TOPIC, Reading
from .clients.mqtt_wire import MqttConnection
from .features import local_first, network_faults


def lose_a_reading(life):
    """A sensor believes in an acknowledgement that no gateway has sent."""
    sensor = life.sensors[-2]
    reading = sensor.new_reading()
    reading.sends, reading.acked_at = sensor.readings[0].sends, sensor.readings[0].acked_at


def store_a_reading_twice(life):
    sensor = life.sensors[2]
    sensor.pending.append(Reading(sensor, sensor.readings[0].number, sensor.topic))
    wait_until_heard(life, sensor.enqueue())


def deliver_a_stale_reading(life):
    sensor = life.sensors[2]
    older, newer = sensor.new_reading(), sensor.new_reading()
    sensor.pending += [newer, older]
    wait_until_heard(life, older)


def stamp_a_reading_late(life):
    reading = life.sensors[2].readings[0]
    reading.sends = [(reading.sends[0][0], reading.sent_at - 60)]
    reading.acked_at -= 60


def replace_a_retained_value(life):
    local_first.soon(life, lambda: network_faults.assert_whole(life))
    connection = MqttConnection(life.some_gateway().mqtt, 5)
    connection.connect("saboteur")
    connection.publish([(life.sensors[-1].topic, GONE, 1, True)])


def silence_a_gateway_in_a_cut(life):
    waiting.patience = 15
    for listener in life.listeners:
        listener.connection.unsubscribe(f"{TOPIC}/#")
    network_faults.split_all(life)


def wait_until_heard(life, reading):
    waiting.wait_until(lambda: reading in life.listeners[0].heard, f"{reading} is not delivered")


FEATURES = {"site", "network"}
BY_NAME = {
    "LocalFirst/lost": (lose_a_reading, FEATURES),
    "LocalFirst/twice": (store_a_reading_twice, FEATURES),
    "LocalFirst/stale": (deliver_a_stale_reading, FEATURES),
    "LocalFirst/time": (stamp_a_reading_late, FEATURES),
    "LocalFirst/retained": (replace_a_retained_value, FEATURES),
    "LocalFirst/silent": (silence_a_gateway_in_a_cut, FEATURES),
}
