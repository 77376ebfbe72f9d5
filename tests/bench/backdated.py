"""Writes the JSON list of [time, sensor, payload] on standard input to the topic `sensors` of a broker.

An MQTT message gets the time of its arrival, so this is a Kafka producer with headers like those of a publish.
"""
import json
import sys

from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": sys.argv[1], "linger.ms": 20, "queue.buffering.max.messages": 0})
for ms, name, value in json.load(sys.stdin):
    headers = [("like.topic", name), ("like.client_id", name[-9:]), ("like.qos", "1")]
    producer.produce("sensors", value, name, timestamp=ms, headers=headers)
sys.exit("the broker does not take the readings" if producer.flush(300) else 0)
