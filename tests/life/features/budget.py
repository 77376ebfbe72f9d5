"""The flush budget of an aged gateway's card slows no client that waits for it."""

import confluent_kafka

from .. import waiting
from ..clients.mqtt import MqttClient
from ..clients.producers import librdkafka_config
from ..registry import Event, Moment, checker, hook
from ..waiting import Broken
from .small_log import BULK
from .topics import create_on_gateways

PROMISE = "KindToFlash"
# The first client alone takes more flushes than a card can have saved.
MQTT_POLLS, KAFKA_POLLS = 450, 150
# The gateway delays a poll now and then, to learn whether the client waits. It counts the delays
# itself, so a slow machine does not matter.
DELAYED_MAX = 30


@hook(Event.SET_UP, needs="aged")
def create_polled_topic(life):
    if not {"small-log", "bulk"} <= set(life.features):
        create_on_gateways(life, BULK, 1, {"retention.ms": 3_600_000})


@checker(PROMISE, Moment.END, needs="aged")
def a_client_that_awaits_each_acknowledgement_is_not_slowed(life):
    with MqttClient(life.some_gateway(), "poller", life.site.admin) as poller:
        poll(life, "an MQTT poller", MQTT_POLLS, lambda: poller.result(poller.publish("camera/yard/0", b"1")))
    producer = confluent_kafka.Producer(librdkafka_config(life, {"linger.ms": 0}))

    def produce():
        producer.produce(BULK, b"1")
        return not producer.flush(waiting.patience)

    poll(life, "a Kafka poller", KAFKA_POLLS, produce)


def poll(life, who, count, send):
    before = {gateway: gateway.api("status")["log"]["cap_waits"] for gateway in life.site.running}
    for done in range(1, count + 1):
        if not send():
            raise Broken(f"{who} is rejected")
        for gateway in life.site.running if done % 50 == 0 else ():
            status = gateway.api("status")
            delayed = status["log"]["cap_waits"] - before[gateway]
            is_reported = any(problem["label"] == "FLUSH LIMIT" for problem in status["problems"])
            if delayed > DELAYED_MAX and not is_reported:
                raise Broken(f"{gateway} has delayed {delayed} of {done} polls of {who}, and reports nothing")
    life.filled_bytes += count * 4096
