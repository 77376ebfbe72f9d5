#!/usr/bin/env python3
"""Subscribes with Paho, using QoS 2 and a persistent session: paho_listen.py PORT VERSION COUNT.

Prints "ready" once it has subscribed. Exits 0 after receiving the numbers from 0 to COUNT exactly once and in
order, even if its connection was interrupted.
"""
import queue
import sys
import threading

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

port, v5, count = int(sys.argv[1]), sys.argv[2] == "5", int(sys.argv[3])
client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=f"listener-{v5}",
                     protocol=mqtt.MQTTv5 if v5 else mqtt.MQTTv311, **({} if v5 else {"clean_session": False}))
client.reconnect_delay_set(1, 1)
inbox, subscribed = queue.Queue(), threading.Event()
client.on_connect = lambda c, u, flags, reason, p: None if flags.session_present else c.subscribe("listen", 2)
client.on_subscribe = lambda c, u, mid, reasons, p: subscribed.set()
client.on_message = lambda c, u, message: inbox.put(int(message.payload))
properties = None
if v5:
    properties = Properties(PacketTypes.CONNECT)
    properties.SessionExpiryInterval = 3600
client.connect("127.0.0.1", port, **({"clean_start": False, "properties": properties} if v5 else {}))
client.loop_start()
assert subscribed.wait(20), "no SUBACK"
print("ready", flush=True)
got = [inbox.get(timeout=60) for _ in range(count)]
try:
    got.append(inbox.get(timeout=1))
except queue.Empty:
    pass
breaks = [(a, b) for a, b in zip([-1] + got, got) if b != a + 1]
assert not breaks and len(got) == count, f"{len(got)} messages; after one comes another: {breaks}"
client.disconnect()
client.loop_stop()
