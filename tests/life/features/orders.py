"""A downward route brings orders from the centre, and a downlink passes them on to subscribers.

Each route also selects a topic that the other one writes, so only loop prevention keeps records
from coming back.
"""

import json
import shutil
import signal
from collections import deque
from types import SimpleNamespace

from ..clients.mqtt_wire import MqttConnection
from ..clients.producers import WireProducer
from ..delivery import offer, review
from ..model import JOURNAL, Topic
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually
from . import downlinks, mirror
from .subscribers import add_subscriber

feature("down", 0.4)

ORDERS = "orders"
RECEIPTS = "receipts"
PARTITIONS = 2
MQTT_TOPIC = downlinks.PREFIX + ORDERS


class Order(downlinks.Command):
    """It waits at the centre for as long as the link is down."""

    def __init__(self, life, record, number):
        super().__init__(life, record, 1)
        self.sequences = [(ORDERS, number)]
        # Whether a restore has come before its receipt, or after it.
        self.was_open = self.was_closed = False

    def is_required(self, life):
        # A full log may delete it before the downlink has read it.
        is_kept = not life.has_filled_log or self in life.history.delivered
        return is_kept and not self.was_closed

    def is_forgotten_by_a_restore(self):
        """With QoS 1, an acknowledgement that the centre has not heard of is lost with the card."""
        return self.was_open

    def may_be_late_for(self, life, session):
        return True


@hook(Event.CONFIGURE, needs="mirror down")
def configure_downward_route(life):
    # The topic has the same name at the centre and on the gateways.
    life.orders_topic = Topic(life.prefix + ORDERS, life.ledger.next_number(), [])
    # The committed orders of each partition. The centre keeps them through a restore.
    life.orders = [[] for _ in range(PARTITIONS)]
    orders = exactly(life.orders_topic.name)
    life.route["topics"].append(orders)
    route = {"name": ORDERS, "direction": "down", "bootstrap": life.route["bootstrap"]}
    route |= {"topics": [orders, exactly(life.prefix + JOURNAL)]}
    route |= {"receipts": life.prefix + RECEIPTS}
    life.site.config["mirror"].append(route)
    downlink = {"topic": life.prefix + ORDERS, "to": MQTT_TOPIC, "qos": 1}
    life.site.config.setdefault("mqtt.downlink", []).append(downlink)
    create_at_centre(life, life.orders_topic.name)


@hook(Event.READY, needs="mirror down subscribers")
def subscribe_to_orders(life):
    add_subscriber(life, [MQTT_TOPIC])


@action(5, needs="mirror down")
def give_orders(life):
    """A producer at the centre writes orders, perhaps in a transaction that it aborts."""
    ending = life.random.choice([None, None, "commit", "abort"])
    centre = SimpleNamespace(kafka=life.centre, restores=0)
    producer = WireProducer(centre, ending and life.orders_topic.name)
    number, count = life.random.randrange(PARTITIONS), life.random.choice([1, 3, 20])
    records = [life.ledger.new_record(ORDERS, b"valve") for _ in range(count)]
    life.note(f"the centre orders {records[0]} to {records[-1]} ({ending or 'no transaction'})")
    if ending != "abort":
        life.orders[number] += records
        if "subscribers" in life.features:
            review(life)
            for record in records:
                offer(life, Order(life, record, number))
    producer.send(life.orders_topic, number, records)
    if ending:
        producer.end(commit=ending == "commit")


@action(1, needs="mirror down")
def wait_for_orders(life):
    mirror.repair_link(life)
    eventually(lambda: the_gateways_have_each_order_once(life), mirror.PROMISE)


@checker(mirror.PROMISE, Moment.END, needs="mirror down")
def the_gateways_have_each_order_once(life):
    for number, expected in enumerate(life.orders):
        stored, start = read_if_exists(life.kafka, life.orders_topic.name, number)
        found = [life.ledger.identify(record.value) for record in stored]
        if start > 0 and life.has_filled_log:
            first = expected.index(found[0]) if found and found[0] in expected else len(expected)
            expected = expected[first:]
        if found != expected:
            kind = NotYet if found == expected[: len(found)] else Broken
            raise kind(f"{ORDERS}-{number} has {found}, not {expected}", mirror.PROMISE)


@hook(Event.CARDS_LOST, needs="mirror down subscribers")
def note_which_orders_are_closed(life):
    closed = read_receipts(life)
    for order in life.messages.values():
        if isinstance(order, Order):
            order.was_closed |= order.record in closed
            order.was_open |= order.record not in closed


@checker(downlinks.PROMISE, Moment.END, needs="mirror down subscribers")
def receipts_are_true(life):
    review(life)
    receipts = read_receipts(life)
    for record in (record for records in life.orders for record in records):
        order = life.messages[record]
        clients = {name for name, receiver in life.receivers.items() if order in receiver.received}
        claimed = {it["client"] for it in receipts.get(record, []) if it["outcome"] == "delivered"}
        # The bridge and the members of a shared subscription have other names.
        if wrong := claimed & {subscriber.name for subscriber in life.subscribers} - clients:
            raise NotYet(f"{order} has a receipt for {wrong}, but has reached {clients}")
        outcomes = {receipt["outcome"] for receipt in receipts.get(record, [])}
        if "expired" in outcomes or clients and outcomes == {"no_subscriber"}:
            raise NotYet(f"{order} has reached {clients}, but its receipts say {outcomes}")
        if clients and not outcomes and not life.has_filled_log and is_acknowledged(life, order):
            raise NotYet(f"{order} has reached {clients}, but has no receipt")


def is_acknowledged(life, order):
    arrivals = [subscriber.received.get(order) for subscriber in life.subscribers]
    return any(it and it.is_confirmed and not life.has_crashed_since(it.at) for it in arrivals)


def read_receipts(life):
    """Returns the receipts at the centre, by the record of their order."""
    orders, receipts, topic = {}, {}, life.prefix + RECEIPTS
    for number in range(PARTITIONS):
        for stored in read_if_exists(life.centre, life.orders_topic.name, number)[0]:
            orders[number, stored.offset] = life.ledger.identify(stored.value)
    for number in range(len(life.centre.metadata([topic]).topics[0].partitions)):
        for stored in life.centre.read(topic, number).records:
            receipt = json.loads(stored.value)
            if not (record := orders.get((receipt["partition"], receipt["offset"]))):
                raise Broken(f"there is no order for {receipt}", downlinks.PROMISE)
            receipts.setdefault(record, []).append(receipt)
    return receipts


@checker(mirror.PROMISE, Moment.END, needs="mirror down")
def nothing_returns_to_its_origin(life):
    for cluster, topic in (life.centre, life.orders_topic.name), (life.kafka, JOURNAL):
        for number in range(len(cluster.metadata([life.prefix + topic]).topics[0].partitions)):
            stored, _ = read_if_exists(cluster, life.prefix + topic, number)
            if stored:
                raise Broken(f"{stored[0]} of {topic}-{number} has returned to its origin")


@hook(Event.ENDED, needs="mirror down")
def replace_all_cards(life):
    """A device that comes late gets the order that was waiting, and no earlier one."""
    site, config = life.site, life.site.config
    life.note("replace all cards")
    kept = "flash", "fleet", "mirror", "mqtt.downlink"
    site.config, site.admin = {name: config[name] for name in kept if name in config}, None
    for gateway in site.gateways:
        shutil.rmtree(gateway.data)
        # A new site forms only from its configured voters, and a spare has another id.
        if gateway.node != gateway.voter[0]:
            gateway.node, gateway.peer = gateway.voter
    waiting = [life.ledger.new_record(ORDERS, b"valve") for _ in range(PARTITIONS)]
    producer = WireProducer(SimpleNamespace(kafka=life.centre, restores=0))
    for number, record in enumerate(waiting):
        producer.send(life.orders_topic, number, [record])
    site.start(site.gateways)
    eventually(lambda: assert_has_copied(life, waiting), downlinks.PROMISE)
    inbox = deque()
    device = MqttConnection(life.some_gateway().mqtt, 5, inbox)
    device.connect("late")
    device.subscribe(MQTT_TOPIC, 1)

    def assert_arrived():
        arrived = [life.ledger.identify(arrival.payload) for arrival in list(inbox)]
        if sorted(arrived, key=lambda record: record.serial) != waiting:
            raise NotYet(f"with new cards, a device gets {arrived} and not {waiting}")

    eventually(assert_arrived, downlinks.PROMISE)
    site.stop(site.gateways, signal.SIGTERM)


def assert_has_copied(life, last_records):
    for number, record in enumerate(last_records):
        stored, _ = read_if_exists(life.kafka, life.orders_topic.name, number)
        if not stored or stored[-1].value != record.value:
            raise NotYet(f"the new cards lack {record}")


def create_at_centre(life, name):
    topic = {"name": name, "num_partitions": PARTITIONS, "replication_factor": 1}
    life.centre.call(None, "CreateTopics", 5, lambda response: response.topics[0], topics=[topic])


def read_if_exists(cluster, topic, number):
    """Returns the committed records of a partition, without gap markers, and its start offset."""
    if number >= len(cluster.metadata([topic]).topics[0].partitions):
        return [], 0
    contents = cluster.read(topic, number)
    committed = [record for record in contents.records if record.committed]
    # In a shared topic, a marker's key starts with the site's name.
    return [r for r in committed if not (r.key or b"").endswith(mirror.GAP)], contents.start


def exactly(name):
    return name.replace(".", r"\.")
