"""An administrator disconnects devices, deletes sessions, publishes, and clears retained messages."""

import re

from ..delivery import PROMISE, Message, offer, review
from ..registry import Event, action, feature, hook
from ..waiting import Broken, NotYet, eventually
from .messages import DEFAULT_TOPIC, TOPICS
from .subscribers import bring_online, some_subscriber
from .wills import Will

feature("administration", 0.35)

NEEDS = "subscribers administration"
ADMINISTRATIVE_ACTION = 0x98


@hook(Event.CONFIGURE)
def prepare_administration(life):
    # The subscribers whose session an administrator has deleted.
    life.deleted = []


@action(3, needs=NEEDS)
def administrator_disconnects(life):
    if life.chance(0.3):
        will = Will(life)
        life.note(f"an administrator disconnects {will.device}, whose will is {will}")
        change_device(life, will.device.gateway, "disconnect", will.device.name)
        assert_disconnected(will.device.connection)
        will.become_due(life)
    elif subscriber := some_subscriber(life, lambda s: s.is_persistent):
        bring_online(life, subscriber)
        life.note(f"an administrator disconnects {subscriber}")
        shown = subscriber.gateway.api(f"devices/{subscriber.name}/show")
        filters = {subscription["filter"] for subscription in shown["subscriptions"]}
        if filters != set(subscriber.session.subscriptions):
            raise Broken(f"{subscriber} is shown with the subscriptions {filters}", PROMISE)
        end_connection(life, subscriber, "disconnect")


@action(2, needs=NEEDS)
def administrator_deletes_session(life):
    """The session must be gone when its client next connects, whatever happens until then."""
    if subscriber := some_subscriber(life, lambda s: s.is_persistent):
        life.note(f"an administrator deletes the session of {subscriber}")
        if subscriber.connection:
            bring_online(life, subscriber)
        end_connection(life, subscriber, "delete")
        del life.history.sessions[subscriber.name]
        life.deleted.append(subscriber)


@hook(Event.WIND_DOWN, needs=NEEDS)
def deleted_sessions_stay_deleted(life):
    for subscriber in life.deleted:
        if not subscriber.session:
            subscriber.connect()


@action(4, needs=NEEDS)
def administrator_publishes(life):
    topic, qos = life.random.choice(TOPICS), life.random.choice([1, 2])
    review(life)
    record = life.ledger.new_record(DEFAULT_TOPIC, None)
    life.note(f"an administrator publishes {record} to {topic}")
    offer(life, Message(life, record, topic, qos, [topic]))
    if retain := topic.endswith("/state"):
        life.history.retained_messages[topic] = record
    form = {"topic": topic, "payload": record.value, "qos": qos, "retain": retain}
    change(life, life.some_gateway(), "mqtt/publish", form)
    assert_retained_are_listed(life)


@action(2, needs=NEEDS)
def administrator_clears_retained_message(life):
    if topics := sorted(life.history.retained_messages.keys() & set(TOPICS)):
        topic = life.random.choice(topics)
        life.note(f"an administrator clears the retained message of {topic}")
        del life.history.retained_messages[topic]
        change(life, life.some_gateway(), "retained/clear", {"topic": topic})
        assert_retained_are_listed(life)


def end_connection(life, subscriber, verb):
    connection, subscriber.connection = subscriber.connection, None
    if connection:
        connection.abandon()
    change_device(life, life.some_gateway(), verb, subscriber.name)
    if connection:
        assert_disconnected(connection)
    review(life)


def assert_disconnected(connection):
    connection.wait_closed("a device stays connected although an administrator has disconnected it")
    reason = connection.disconnect_reason
    if reason != (ADMINISTRATIVE_ACTION if connection.version == 5 else None):
        raise Broken(f"a device is disconnected with the reason {reason}", PROMISE)


def change_device(life, gateway, verb, client_id):
    """A gateway that does not have the session must name the one that has."""

    def attempt():
        nonlocal gateway
        status, body = gateway.request(f"/api/v1/devices/{verb}", life.site.admin, {"id": client_id})
        if other := re.search(r"is on gateway (\d+)", body):
            gateway = next((g for g in life.site.gateways if g.node == int(other[1])), gateway)
        if status != 200:
            raise NotYet(f"{verb} {client_id} is answered with {status}: {body}")

    eventually(attempt, PROMISE)


def change(life, gateway, path, form):
    status, body = gateway.request(f"/api/v1/{path}", life.site.admin, form)
    if status != 200:
        raise Broken(f"{gateway} answers {path} with {status}: {body}", PROMISE)


def assert_retained_are_listed(life):
    retained, gateway = life.history.retained_messages, life.some_gateway()
    # A list shows the first 4 KiB of each payload.
    expected = {it: retained[it].value[:4096].decode() for it in TOPICS if it in retained}

    def attempt():
        messages = gateway.api("retained?filter=home/%23")["messages"]
        listed = {it["topic"]: it["payload"] for it in messages if it["topic"] in TOPICS}
        if listed != expected:
            raise NotYet(f"{gateway} lists the retained messages {listed} instead of {expected}")

    eventually(attempt, PROMISE)
