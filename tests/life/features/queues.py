"""A session's backlog exceeds its queue limit or the disk. The loss is reported, and the session continues."""

from ..clients.mqtt_wire import MqttConnection
from ..delivery import PROMISE, review
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually
from .messages import Publisher
from .subscribers import add_subscriber
from .trouble import record_loss

feature("short-queues", 0.35)

QUEUE_BYTES = 256 << 10
MESSAGES, PADDING = 60, 8000
HOARDER, CAMERAS = "hoarder", "camera/#"


@hook(Event.CONFIGURE, needs="subscribers short-queues")
def limit_queues(life):
    life.site.config["mqtt"] = {"session_queue_bytes": QUEUE_BYTES}


@action(1, needs="subscribers short-queues")
def overflow_a_queue(life):
    assert_losses_are_counted(life, *flood(life))


def flood(life):
    """Returns a subscriber that has returned to too many messages, and those messages."""
    life.check()
    subscriber = add_subscriber(life, ["flood/#"])
    subscriber.leave(politely=True)
    publisher = Publisher(life)
    life.note(f"{publisher} publishes more than the queue of {subscriber.name} holds")
    publisher.finish([publisher.draw(f"flood/{n % 3}", 1, PADDING) for n in range(MESSAGES)])
    offered = subscriber.session.offered
    messages = list(offered)
    # The oldest messages are dropped, so those that fill half the queue must remain.
    for message in messages[: -QUEUE_BYTES // 2 // PADDING]:
        offered[message].clear()
    subscriber.connect()
    life.check()
    # A full disk may have cost all of them, and a loss is told only with the next message.
    publisher = Publisher(life)
    publisher.finish([publisher.draw("flood/end", 1)])
    messages = list(offered)

    def assert_last_message_arrives():
        review(life)
        if messages[-1] not in subscriber.received:
            raise NotYet(f"{subscriber} gets no new message after its queue has overflowed")

    eventually(assert_last_message_arrives, PROMISE)
    return subscriber, messages


def assert_losses_are_counted(life, subscriber, messages):
    arrivals = [subscriber.received[m] for m in messages if m in subscriber.received]
    lost = len(messages) - len(arrivals)
    if sum(len(arrival.payload) for arrival in arrivals) > QUEUE_BYTES:
        raise Broken(f"{len(arrivals)} messages have waited for {subscriber}: too many", PROMISE)
    told = sum(int(v) for a in arrivals for k, v in a.user_properties if k == "weir.missed")
    if subscriber.version == 5 and told != lost:
        raise Broken(f"{subscriber} has lost {lost} messages, but is told of {told}", PROMISE)

    def assert_counted():
        counted = sum(gateway.api("status")["mqtt"]["overtaken"] for gateway in life.site.running)
        if counted < lost:
            raise NotYet(f"{subscriber} has lost {lost} messages, but {counted} are counted")

    eventually(assert_counted, PROMISE)
    if lost:
        record_loss(life, "QUEUE LOSS")
    subscriber.leave(politely=True)
    subscriber.discard_session()
    life.subscribers.remove(subscriber)


@hook(Event.READY, needs="subscribers small-log bulk")
def leave_a_hoarder_offline(life):
    """Its messages fill the disk, which must cost neither producers nor other sessions."""
    review(life)
    hoarder = connect_hoarder(life)
    hoarder.subscribe(CAMERAS, 1)
    hoarder.disconnect()


@checker(PROMISE, Moment.END, needs="subscribers small-log bulk")
def the_hoarder_carries_on(life):
    inbox = []
    hoarder = connect_hoarder(life, inbox)
    Publisher(life).finish([("camera/yard/end", b"the end", 1, False)])

    def assert_last_message_arrives():
        if not any(arrival.topic == "camera/yard/end" for arrival in inbox):
            raise NotYet(f"the hoarder gets no new message after {len(inbox)} old ones")

    eventually(assert_last_message_arrives)
    hoarder.disconnect()


def connect_hoarder(life, inbox=None):
    def connect():
        connection = MqttConnection(life.some_gateway().mqtt, 5, inbox)
        connection.connect(HOARDER, life.site.admin, persistent=True)
        return connection

    return eventually(connect, "Bounded")
