#!/usr/bin/env python3
"""Imitates Home Assistant and its devices with Paho: home_assistant.py PORT DEVICES.

Devices publish their configuration as retained messages. Home Assistant discovers them, subscribes to their
topics and publishes "online". Each device then publishes its state.
"""
import json
import sys
import threading

import paho.mqtt.client as mqtt

port, count = int(sys.argv[1]), int(sys.argv[2])
PREFIX = "homeassistant"
configured, states, done = {}, {}, threading.Event()


def client(name, **kwargs):
    made = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, protocol=mqtt.MQTTv311, **kwargs)
    made.connected = threading.Event()
    made.on_connect = lambda c, u, flags, reason, p: c.connected.set()
    return made


def start(made):
    made.connect("127.0.0.1", port)
    made.loop_start()
    assert made.connected.wait(20), "no CONNACK"


def topic(number):
    return f"devices/{number}"


# The devices: one client for all of them, as a bridge to another radio has.
devices = client("devices")


def on_birth(c, userdata, message):
    if message.payload == b"online":
        for number in range(count):
            c.publish(f"{topic(number)}/state", str(number))


devices.on_message = on_birth
start(devices)
devices.subscribe(f"{PREFIX}/status")
sent = []
for number in range(count):
    config = {"name": f"Sensor {number}", "unique_id": f"sensor-{number}", "state_topic": f"{topic(number)}/state",
              "availability_topic": f"{topic(number)}/availability"}
    sent.append(devices.publish(f"{PREFIX}/sensor/sensor-{number}/config", json.dumps(config), 1, retain=True))
    sent.append(devices.publish(f"{topic(number)}/availability", "online", 1, retain=True))
# Until a message is acknowledged, a new subscriber may hear it as a live one, without the retain flag.
for message in sent:
    message.wait_for_publish(20)

home, found, subscribed = client("home-assistant"), threading.Event(), threading.Event()
available = set()


def on_message(c, userdata, message):
    if message.topic.endswith("/config"):
        assert message.retain
        config = json.loads(message.payload)
        configured[config["unique_id"]] = config
        if len(configured) == count:
            found.set()
    elif message.topic.endswith("/availability"):
        available.add(message.topic)
    else:
        states[message.topic] = message.payload.decode()
    if len(states) == len(available) == count:
        done.set()


home.on_message = on_message
home.on_subscribe = lambda c, u, mid, reasons, p: (subscribed.set(), [r.value for r in reasons])
home.will_set(f"{PREFIX}/status", "offline")
start(home)
home.subscribe([(f"{PREFIX}/+/+/config", 0), (f"{PREFIX}/+/+/+/config", 0), (f"{PREFIX}/device/+/config", 0)])
assert found.wait(30), f"{len(configured)} of {count} devices are found"
subscribed.clear()
wanted = [(config[kind], 0) for config in configured.values() for kind in ("state_topic", "availability_topic")]
home.subscribe(wanted)
assert subscribed.wait(30), "no SUBACK"
home.publish(f"{PREFIX}/status", "online")
assert done.wait(30), f"{len(states)} states and {len(available)} availabilities of {count}"
assert states == {f"{topic(number)}/state": str(number) for number in range(count)}
for one in (home, devices):
    one.disconnect()
    one.loop_stop()
print("ok")
