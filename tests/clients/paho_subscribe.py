#!/usr/bin/env python3
"""Subscribes with Paho: paho_subscribe.py PORT VERSION. Exits 0 if all messages arrived as expected."""
import queue
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

port, v5 = int(sys.argv[1]), sys.argv[2] == "5"
protocol = mqtt.MQTTv5 if v5 else mqtt.MQTTv311


def client(name):
    made = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=f"{name}-{v5}", protocol=protocol)
    made.inbox, made.answers = queue.Queue(), queue.Queue()
    made.on_connect = lambda c, u, flags, reason, p: c.answers.put(reason)
    made.on_subscribe = lambda c, u, mid, reasons, p: c.answers.put([reason.value for reason in reasons])
    made.on_unsubscribe = lambda c, u, mid, reasons, p: c.answers.put("unsubscribed")
    made.on_message = lambda c, u, message: c.inbox.put(message)
    made.connect("127.0.0.1", port)
    made.loop_start()
    assert made.answers.get(timeout=20) == 0
    return made


def publish(topic, payload, **kwargs):
    publisher.publish(topic, payload, **kwargs).wait_for_publish(20)


def got(count):
    messages = [listener.inbox.get(timeout=20) for _ in range(count)]
    return sorted((message.topic, message.payload.decode(), message.qos, message.retain) for message in messages)


publisher, listener = client("publisher"), client("listener")
base = f"paho/{v5}"
publish(f"{base}/1/temp", "20", qos=1, retain=True)
publish(f"{base}/2/temp", "21", qos=2, retain=True)
publish(f"{base}/2/humidity", "40", qos=1, retain=True)
listener.subscribe([(f"{base}/+/temp", 1), (f"{base}/alarms/#", 2)])
assert listener.answers.get(timeout=20) == [1, 2]
assert got(2) == [(f"{base}/1/temp", "20", 1, True), (f"{base}/2/temp", "21", 1, True)]
for qos in range(3):
    publish(f"{base}/alarms/fire/{qos}", str(qos), qos=qos)
assert got(3) == [(f"{base}/alarms/fire/{qos}", str(qos), qos, False) for qos in range(3)]
listener.unsubscribe(f"{base}/alarms/#")
assert listener.answers.get(timeout=20) == "unsubscribed"
publish(f"{base}/alarms/fire/0", "not for it", qos=1)
publish(f"{base}/1/temp", "22", qos=1)
assert got(1) == [(f"{base}/1/temp", "22", 1, False)]
if v5:
    properties = Properties(PacketTypes.SUBSCRIBE)
    properties.SubscriptionIdentifier = 300
    options = SubscribeOptions(qos=1, retainAsPublished=True, retainHandling=SubscribeOptions.RETAIN_DO_NOT_SEND)
    listener.subscribe(f"{base}/2/humidity", options=options, properties=properties)
    assert listener.answers.get(timeout=20) == [1]
    properties = Properties(PacketTypes.PUBLISH)
    properties.UserProperty = [("site", "north"), ("site", "again")]
    properties.ResponseTopic = "answers/here"
    publish(f"{base}/2/humidity", "41", qos=1, retain=True, properties=properties)
    message = listener.inbox.get(timeout=20)
    assert (message.payload, message.retain) == (b"41", True)
    assert message.properties.SubscriptionIdentifier == [300]
    assert message.properties.UserProperty == [("site", "north"), ("site", "again")]
    assert message.properties.ResponseTopic == "answers/here"
for one in (publisher, listener):
    one.disconnect()
    one.loop_stop()
print("ok")
