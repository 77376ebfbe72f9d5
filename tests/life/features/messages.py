"""What subscribers receive: publishes, bursts and retained messages, but no forged records."""

from ..clients.mqtt_wire import MqttConnection
from ..clients.producers import WireProducer
from ..delivery import Message, offer, review
from ..registry import Event, action, hook
from ..waiting import eventually
from .producers import write
from .subscribers import add_subscriber

# No rule matches these topics, so their records go to a Kafka topic outside the model.
DEFAULT_TOPIC = "sensors"
TOPICS = [
    "home/hall/lamp",
    "home/hall/door",
    "home/attic/lamp",
    "home/attic/state",
    "home/hall/state",
]
BURST_MESSAGES, BURST_PADDING = 400, 8000
# Payloads of this size reach the log and the subscribers without the usual copies.
LARGE_PADDING = 300_000


@hook(Event.OFFER, needs="devices")
def offer_publishes_of_devices(life):
    for record in list(life.ledger.records.values()):
        if record.provenance and record not in life.messages:
            headers = record.provenance
            topic, qos = headers["mqtt.topic"], int(headers["mqtt.qos"])
            sequences = [headers["mqtt.client_id"], *[topic] * (qos > 0)]
            # When it reconnects, a device resends some messages and drops others.
            is_ordered = qos == 2 or not record.is_amid_fault
            offer(life, Message(life, record, topic, qos, sequences if is_ordered else ()))


@action(8, needs="subscribers", during_outage=True)
def publish_across_topics(life):
    if life.is_amid_fault:
        return
    levels = [life.random.choice([0, 1, 2]) for _ in range(life.random.choice([0, 3, 11, 30]))]
    levels.append(life.random.choice([1, 2]))
    publisher = Publisher(life)
    packets = [publisher.draw(life.random.choice(TOPICS), qos) for qos in levels]
    life.note(
        f"{publisher} publishes {[payload.split()[0].decode() for _, payload, *_ in packets]}"
    )
    publisher.finish(packets)


@action(1.5, needs="subscribers", during_outage=True)
def publish_large_messages(life):
    """Small messages stay in order between large ones."""
    if life.is_amid_fault or life.features & {"small-log", "short-queues"}:
        return
    publisher = Publisher(life)
    life.note(f"{publisher} publishes large messages")
    shapes = [(life.random.choice([0, 1, 2]), LARGE_PADDING), (1, 0), (1, LARGE_PADDING), (2, 0)]
    publisher.finish([publisher.draw(life.random.choice(TOPICS), *shape) for shape in shapes])


@action(0.7, needs="subscribers")
def clear_retained_message(life):
    if topics := sorted(life.history.retained_messages.keys() & set(TOPICS)):
        topic = life.random.choice(topics)
        life.note(f"clear the retained message of {topic}")
        del life.history.retained_messages[topic]
        Publisher(life).finish([(topic, b"", 1, True)])


@action(0.5, needs="subscribers")
def burst(life):
    """A subscriber that keeps reading loses nothing of 3 MB with QoS 0."""
    if life.features & {"small-log", "short-queues"}:
        return
    life.check()
    subscriber = add_subscriber(life, ["burst/#"], life.random.choice([0, 1]), is_persistent=False)
    publisher = Publisher(life)
    life.note(f"{publisher} publishes a burst")
    levels = [0] * BURST_MESSAGES + [1]
    publisher.finish(
        [publisher.draw(f"burst/{n % 50}", qos, BURST_PADDING) for n, qos in enumerate(levels)]
    )
    life.check()
    subscriber.leave(politely=True)
    life.subscribers.remove(subscriber)


@action(1, needs="subscribers", during_outage=True)
def write_with_mqtt_headers(life):
    """The records reach subscribers only through a downlink, under the downlink's topic."""
    producer = WireProducer(life)
    partitions = life.history.partitions()
    ruled = [pair for pair in partitions if pair[0].name.startswith(("t-plant", "t-works"))]
    headers = {"mqtt.topic": "plant/a/temp", "mqtt.client_id": "device-1-5", "mqtt.qos": "1"}
    headers = [(name, value.encode()) for name, value in headers.items()]
    write(life, producer, life.random.choice(ruled or partitions), count=1, headers=headers)


class Publisher:
    """A client with a clean session and a single connection."""

    def __init__(self, life, will=None, gateway=None):
        self._life = life
        self.name = f"publisher-{life.ledger.next_number()}"
        self.gateway = gateway or life.some_gateway()
        version = life.random.choice([3, 5])
        review(life)

        def connect():
            connection = MqttConnection(self.gateway.mqtt, version)
            connection.connect(self.name, life.site.admin, will=will)
            return connection

        self.connection = eventually(connect, "Bounded")

    def __repr__(self):
        return f"{self.name} at {self.gateway}"

    def draw(self, topic, qos, padding=0):
        """Enters a message in the model, and returns it in the form that `finish` takes."""
        life = self._life
        record = life.ledger.new_record(DEFAULT_TOPIC, None, padding)
        offer(life, Message(life, record, topic, qos, [self.name, *[topic] * (qos > 0)]))
        if retain := topic.endswith("/state") and qos > 0:
            life.history.retained_messages[topic] = record
        return topic, record.value, qos, retain

    def finish(self, packets):
        self.connection.publish(packets)
        self.connection.disconnect()
