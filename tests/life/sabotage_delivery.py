"""Deliberate violations of Complete and CommandsOnce, one for each check of MQTT delivery."""

from . import waiting
from .clients.mqtt_wire import MqttConnection
from .clients.producers import WireProducer
from .delivery import review
from .features import bridge, messages, producers, queues, transactions, wills
from .features.access import GUEST, GUEST_DENIED, administer
from .features.messages import Publisher
from .features.subscribers import Subscriber, add_subscriber
from .model import JOURNAL
from .waiting import wait_until

LAMP, STATE = "home/hall/lamp", "home/hall/state"


def discard_a_session(life):
    subscriber = add_subscriber(life, [LAMP])
    subscriber.leave(politely=True)
    impostor = MqttConnection(life.some_gateway().mqtt, 5)
    impostor.connect(subscriber.name)
    impostor.disconnect()


def close_a_connection(life):
    add_subscriber(life, [LAMP]).connection.vanish()


def lose_a_message(life, qos=1):
    add_subscriber(life, [LAMP], qos).connection.unsubscribe(LAMP)
    publish(life, LAMP)


def lose_a_message_with_qos_0(life):
    lose_a_message(life, qos=0)


def deliver_a_message_from_before(life):
    packet = publish(life, LAMP)
    subscriber = add_subscriber(life, [LAMP])
    inject(life, subscriber, packet)


def swap_two_messages(life):
    subscriber, publisher = add_subscriber(life, ["home/#"]), Publisher(life)
    first, second = publisher.draw(LAMP, 1), publisher.draw("home/hall/door", 2)
    inject(life, subscriber, second, first)


def swap_two_publishers(life):
    subscriber = add_subscriber(life, [LAMP])
    first, second = (Publisher(life).draw(LAMP, 1) for _ in range(2))
    inject(life, subscriber, second, first)


def repeat_a_message(life):
    subscriber = add_subscriber(life, [LAMP], qos=2)
    packet = Publisher(life).draw(LAMP, 2)
    inject(life, subscriber, packet, packet)


def lower_the_qos(life):
    subscriber = add_subscriber(life, [LAMP], qos=2)
    topic, payload, _, _ = Publisher(life).draw(LAMP, 2)
    inject(life, subscriber, (topic, payload, 1, False))


def retain_an_old_message(life):
    old, _ = publish(life, STATE), publish(life, STATE)
    Publisher(life).finish([old])
    subscriber = add_subscriber(life, [])
    subscriber.connection.subscribe(STATE, subscriber.qos)
    wait_until(lambda: subscriber.inbox, "the retained message does not arrive")


def lift_a_denial(life):
    subscriber = Subscriber(life, qos=1, is_persistent=True, is_guest=True)
    for topic_filter in GUEST_DENIED:
        administer(life, "acl", "remove", GUEST[0], "read", "--mqtt", topic_filter)
    subscriber.connect()
    subscriber.subscribe("home/#")
    inject(life, subscriber, Publisher(life).draw("home/attic/lamp", 1))


def lose_a_will(life):
    add_subscriber(life, ["will/+"])
    will = wills.Will(life)
    will.device.connection.disconnect()
    will.become_due(life)


def publish_a_withdrawn_will(life):
    subscriber, will = add_subscriber(life, ["will/+"]), wills.Will(life)
    will.withdraw()
    will.device.connection.vanish()
    wait_until(lambda: subscriber.inbox, "the will does not arrive")


def steal_shared_messages(life):
    life.crew.workers[0].disconnect()
    thief = MqttConnection(life.some_gateway().mqtt, 5, stolen := [])
    thief.connect("thief")
    thief.subscribe(life.crew.filter, 1)
    publish(life, LAMP)
    wait_until(lambda: stolen, "the thief gets nothing")
    thief.disconnect()


def lose_a_command(life):
    add_subscriber(life, ["down/#"]).connection.unsubscribe("down/#")
    write_command(life, WireProducer(life))


def deliver_an_aborted_command(life):
    subscriber, producer = add_subscriber(life, ["down/#"]), WireProducer(life, "saboteur")
    transactions.begin(life, producer)
    record = write_command(life, producer)
    producer.end(commit=False)
    transactions.settle(life, producer.transaction, commit=False)
    inject(life, subscriber, (f"down/{JOURNAL}", record.value, 1, False))


def repeat_a_command(life):
    subscriber = add_subscriber(life, ["down/#"])
    record = write_command(life, WireProducer(life))
    for _ in range(2):
        inject(life, subscriber, (f"down/{JOURNAL}", record.value, 1, False))


def deliver_a_forged_record(life):
    subscriber = add_subscriber(life, ["plant/#"])
    messages.write_with_mqtt_headers(life)
    record = life.ledger.records[max(life.ledger.records)]
    inject(life, subscriber, ("plant/a/temp", record.value, 1, False))


def lose_an_outgoing_message(life):
    life.bridge.listener.unsubscribe(bridge.REMOTE_PREFIX + "#")
    publish(life, LAMP)


def lose_an_incoming_message(life):
    wait_until(lambda: life.bridge.has_subscribed, "the bridge does not subscribe")
    life.bridge.link.cut()
    life.bridge.connect(bridge.NAME).disconnect()
    bridge.publish_at_mosquitto(life)
    life.bridge.link.repair()


def keep_too_much(life):
    subscriber, flood = queues.flood(life)
    queues.QUEUE_BYTES //= 2
    queues.assert_losses_are_counted(life, subscriber, flood)


def lose_more_than_is_counted(life):
    subscriber, flood = queues.flood(life)
    subscriber.received.pop(flood[-1])
    waiting.patience = 1
    queues.assert_losses_are_counted(life, subscriber, flood)


def publish(life, topic):
    publisher = Publisher(life)
    packet = publisher.draw(topic, 1)
    publisher.finish([packet])
    return packet


def inject(life, subscriber, *packets):
    """Publishes packets that differ from the model, and waits until they have arrived."""
    Publisher(life).finish(packets)
    wait_until(lambda: len(subscriber.inbox) >= len(packets), f"{subscriber} gets nothing")
    review(life)


def write_command(life, producer):
    topic = life.history.topics[JOURNAL]
    partition = topic.partitions[0]
    producers.write(life, producer, (topic, partition), count=1)
    return partition.log[max(partition.log)]


# Each violation, and the features that it needs beside "subscribers".
_VIOLATIONS = {
    "session": (discard_a_session, ""),
    "connection": (close_a_connection, ""),
    "lost": (lose_a_message, ""),
    "qos-0": (lose_a_message_with_qos_0, ""),
    "early": (deliver_a_message_from_before, ""),
    "connection-order": (swap_two_messages, ""),
    "topic-order": (swap_two_publishers, ""),
    "twice": (repeat_a_message, ""),
    "qos": (lower_the_qos, ""),
    "retained": (retain_an_old_message, ""),
    "denied": (lift_a_denial, "users"),
    "lost-will": (lose_a_will, ""),
    "withdrawn-will": (publish_a_withdrawn_will, ""),
    "shared": (steal_shared_messages, "shared"),
    "lost-command": (lose_a_command, "downlink"),
    "aborted-command": (deliver_an_aborted_command, "downlink"),
    "forged": (deliver_a_forged_record, ""),
    "unbounded": (keep_too_much, "short-queues"),
    "uncounted": (lose_more_than_is_counted, "short-queues"),
    "outgoing": (lose_an_outgoing_message, "bridge"),
    "incoming": (lose_an_incoming_message, "bridge"),
}
BY_NAME = {
    f"Complete/{name}": (violate, {"subscribers", *needs.split()})
    for name, (violate, needs) in _VIOLATIONS.items()
}
BY_NAME["CommandsOnce"] = repeat_a_command, {"subscribers", "downlink"}
