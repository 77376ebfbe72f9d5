"""MQTT subscribers come and go, stall, and move between gateways."""

import re

from ..clients.mqtt_wire import MqttConnection
from ..delivery import PROMISE, Receiver, Session, review
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually
from .access import GUEST, GUEST_DENIED

feature("subscribers", 1)

# The guest may read a part of what each of these matches.
GUEST_FILTERS = ["plant/#", "plant/+/temp", "home/#", "home/+/lamp"]
FILTERS = [*GUEST_FILTERS, "plant/a/#", "+/hall/#", "down/#", "down/t-journal", "will/+", "in/#"]
SUBSCRIBERS_MAX = 7
# The time in which a gateway stores the acknowledgement of a command.
JOURNAL_SECONDS = 1


class Subscriber(Receiver):
    """A client with at most one connection. All its subscriptions have the same QoS."""

    def __init__(self, life, qos, is_persistent, is_guest=False):
        super().__init__(life, f"subscriber-{life.ledger.next_number()}")
        self.qos = qos
        self.is_persistent = is_persistent
        self.version = life.random.choice([3, 5])
        self.filters = GUEST_FILTERS if is_guest else FILTERS
        self.connection = self.gateway = None
        self._is_guest = is_guest
        self._window = life.random.choice([1, 3, 1000])
        self._unreleased = {}
        self._faults = None
        life.subscribers.append(self)

    def __repr__(self):
        kind = "persistent" if self.is_persistent else "clean"
        return f"{super().__repr__()} [{kind}, MQTT {self.version}, QoS {self.qos}, {self.gateway}]"

    @property
    def is_reading(self):
        return bool(self.connection) and self.connection.is_reading

    @property
    def steady_connection(self):
        if not self.is_reading or self.connection.has_stalled or self._faults != self.life.faults:
            return None
        return None if self.life.has_crashed_since(self.connection.opened_at) else self.connection

    def connect(self):
        """Resumes the session at some gateway, or starts one if there is none."""
        review(self.life)
        if not self.session:
            self._unreleased.clear()
            self.forget_order()
        is_present, attempts = self._open(self.is_persistent)
        # A failed attempt may have created the session.
        if is_present != bool(self.session) and (self.session or attempts == 1):
            raise Broken(f"{self} is told that Session Present is {is_present}", PROMISE)
        if not self.session:
            denied = GUEST_DENIED if self._is_guest else ()
            self.life.history.sessions[self.name] = Session(self.qos, self.is_persistent, denied)

    def leave(self, politely):
        connection = self.connection
        connection.disconnect() if politely else connection.vanish()
        self.connection = None
        review(self.life)
        if not self.is_persistent:
            self.life.history.sessions.pop(self.name, None)

    def take_over(self):
        """Connects again while the broker believes in the old connection."""
        old, gateway = self.connection, self.gateway
        old.abandon()
        self.connection = None
        self.connect()
        if gateway.frozen:
            self.life.abandoned.append(old)
        else:
            old.wait_closed(f"{gateway} does not close the old connection of {self}")

    def discard_session(self):
        self._open(is_persistent=False)
        self.leave(politely=True)
        del self.life.history.sessions[self.name]

    def subscribe(self, topic_filter):
        life, session = self.life, self.session
        review(life)
        session.subscribe(topic_filter, life.ledger.next_number())
        retained = {
            record
            for topic, record in life.history.retained_messages.items()
            if session.matching(topic, [topic_filter])
        }
        session.retained |= retained
        self.received_retained.clear()
        self.connection.subscribe(topic_filter, self.qos)

        def assert_retained_arrived():
            self.review()
            if missing := retained - self.received_retained:
                raise NotYet(f"{self} misses the retained messages {missing}")

        eventually(assert_retained_arrived, PROMISE)

    def unsubscribe(self, topic_filter):
        review(self.life)
        self.session.unsubscribe(topic_filter)
        self.connection.unsubscribe(topic_filter)

    def review(self):
        is_closed = self.connection and self.connection.is_closed
        super().review()
        if is_closed:
            if self._faults == self.life.faults and not self.life.is_amid_fault:
                raise Broken(f"{self} was disconnected without a reason", PROMISE)
            self.connection = None
            if not self.is_persistent:
                self.life.history.sessions.pop(self.name, None)

    def prepare_to_receive(self):
        if self.connection:
            self.connection.resume()
        elif self.session:
            self.connect()

    def may_get_again(self, first, again):
        life, since = self.life, first.connection.opened_at
        if life.restored_at > since:
            return True
        has_crashed = life.has_crashed_since(since)
        if again.qos == 2:
            # QoS 2 is exactly once as long as the gateway that has its state can hand it over.
            return has_crashed and "site" in life.features and again.connection != first.connection
        return has_crashed or again.connection != first.connection and not first.is_confirmed

    def may_get_command_again(self, first, again):
        # A crash cuts off an acknowledgement that has been read but not written yet.
        is_cut_off = any(first.at < at < first.at + JOURNAL_SECONDS for at in self.life.crash_times)
        is_lost = is_cut_off or not first.is_confirmed
        return first.qos == 1 and again.connection != first.connection and is_lost

    def forget_packet_identifiers(self):
        self._unreleased.clear()

    def _open(self, is_persistent):
        life, attempts = self.life, 0
        login = GUEST if self._is_guest else life.site.admin

        def attempt():
            nonlocal attempts
            attempts += 1
            if not (running := life.site.running):
                raise NotYet("no gateway is running")
            self.gateway, self._faults = life.random.choice(running), life.faults
            connection = MqttConnection(
                self.gateway.mqtt, self.version, self.inbox, self._unreleased
            )
            is_present = connection.connect(self.name, login, is_persistent, self._window)
            self.connection = connection
            return is_present

        return eventually(attempt, "Bounded"), attempts


@hook(Event.CONFIGURE)
def prepare_delivery(life):
    # Messages by record, and receivers by the name of their session.
    life.messages, life.receivers = {}, {}
    life.subscribers = []
    # The sessions that a gateway has reported to have lost messages.
    life.reported_losses = set()
    # Connections to a frozen gateway whose clients have moved on.
    life.abandoned = []
    life.history.sessions = {}
    # The messages that have reached at least one session.
    life.history.delivered = set()
    # The latest retained record of each MQTT topic.
    life.history.retained_messages = {}


@hook(Event.READY, needs="subscribers")
def subscribe_first_sessions(life):
    """Some lives start without subscribers, so that the first one finds old records."""
    if life.chance(0.85) and not life.options.sabotage:
        add_subscriber(life, ["plant/#", "home/#", "down/#", "will/+"])
        add_subscriber(life, ["plant/#", "home/#", "down/#", "will/+"]).leave(politely=True)
        subscribe(life)


def add_subscriber(life, filters, qos=None, is_persistent=True):
    qos = life.random.choice([1, 2]) if qos is None else qos
    subscriber = Subscriber(life, qos, is_persistent)
    subscriber.connect()
    for topic_filter in filters:
        subscriber.subscribe(topic_filter)
    life.note(f"{subscriber} is new")
    return subscriber


@action(4, needs="subscribers", during_outage=True)
def subscribe(life):
    if life.is_amid_fault:
        return
    if not life.subscribers or len(life.subscribers) < SUBSCRIBERS_MAX and life.chance(0.6):
        is_guest = "users" in life.features and life.chance(0.4)
        subscriber = Subscriber(
            life, life.random.choice([0, 1, 1, 2, 2]), life.chance(0.6), is_guest
        )
    else:
        subscriber = life.random.choice(life.subscribers)
    bring_online(life, subscriber)
    for topic_filter in life.random.sample(subscriber.filters, life.random.randint(1, 3)):
        life.note(f"{subscriber} subscribes to {topic_filter}")
        subscriber.subscribe(topic_filter)


@action(1, needs="subscribers")
def unsubscribe(life):
    subscriber = some_subscriber(life, lambda s: s.is_persistent and s.session.subscriptions)
    if subscriber:
        bring_online(life, subscriber)
        topic_filter = life.random.choice(sorted(subscriber.session.subscriptions))
        life.note(f"{subscriber} unsubscribes from {topic_filter}")
        subscriber.unsubscribe(topic_filter)


@action(7, needs="subscribers", during_outage=True)
def leave_or_return(life):
    subscriber = some_subscriber(life, lambda s: s.is_persistent or not life.is_amid_fault)
    if not subscriber:
        return
    if subscriber.connection:
        politely = life.chance(0.5)
        life.note(f"{subscriber} {'leaves' if politely else 'vanishes'}")
        subscriber.leave(politely)
        if not subscriber.is_persistent or life.chance(0.6):
            return
    subscriber.connect()
    life.note(f"{subscriber} has returned")
    if not life.is_amid_fault and life.chance(0.3):
        life.note(f"{subscriber} subscribes again, as most client libraries do")
        for topic_filter in sorted(subscriber.session.subscriptions):
            subscriber.subscribe(topic_filter)


@action(2, needs="subscribers", during_outage=True)
def stall_or_resume(life):
    if subscriber := some_subscriber(life, lambda s: s.connection):
        life.note(f"{subscriber} {'stalls' if subscriber.is_reading else 'resumes'}")
        subscriber.connection.stall() if subscriber.is_reading else subscriber.connection.resume()


@action(1, needs="subscribers")
def take_over(life):
    if subscriber := some_subscriber(life, lambda s: s.is_persistent and s.connection):
        life.note(f"{subscriber} connects a second time")
        subscriber.take_over()


@action(0.5, needs="subscribers")
def start_clean(life):
    if subscriber := some_subscriber(life, lambda s: s.is_persistent and not s.connection):
        life.note(f"{subscriber} discards its session")
        subscriber.discard_session()
        subscriber.connect()
        subscriber.subscribe(life.random.choice(subscriber.filters))


@hook(Event.FROZEN, needs="subscribers site")
def flee_from_frozen_gateway(life):
    def is_stuck(subscriber):
        return subscriber.is_persistent and subscriber.connection and subscriber.gateway.frozen

    if subscriber := some_subscriber(life, is_stuck):
        life.note(f"{subscriber} gives up on its gateway")
        subscriber.take_over()


@hook(Event.CARDS_LOST, needs="subscribers")
def end_lost_history(life):
    for subscriber in life.subscribers:
        if subscriber.connection:
            subscriber.leave(politely=False)
        # The restored gateway does not know which identifiers are in use.
        subscriber.forget_packet_identifiers()
    review(life)


@hook(Event.RESTORED, needs="subscribers")
def resume_restored_history(life):
    sessions = life.history.sessions
    life.history.sessions = {name: s for name, s in sessions.items() if s.is_persistent}
    for receiver in life.receivers.values():
        receiver.forget_order()


def some_subscriber(life, condition):
    """Returns a subscriber that has a session and meets a condition, or None."""
    review(life)
    candidates = [s for s in life.subscribers if s.session and condition(s)]
    return life.random.choice(candidates) if candidates else None


def bring_online(life, subscriber):
    """Leaves a subscriber with a connection that works."""
    review(life)
    if subscriber.connection and not subscriber.connection.is_alive():
        review(life)
    if not subscriber.connection:
        subscriber.connect()


def collect_reported_losses(life):
    """The status forgets them at a restart, and the log leaves out warnings that repeat."""
    may_lose = life.has_filled_log or "short-queues" in life.features
    for gateway in life.site.running if may_lose else []:
        missed = gateway.api("status")["mqtt"]["missed"]
        life.reported_losses.update(session["client_id"] for session in missed)
        log = gateway.log.read_text(errors="replace")
        life.reported_losses.update(re.findall(r'"(\S+)" has lost \d+ waiting messages', log))


@action(0.7, needs="subscribers")
def wait_for_subscribers(life):
    life.note("wait until the connected subscribers have everything")
    life.check()
    # Messages that come over a link may be waiting for its repair.
    has_link = "bridge" in life.features or {"mirror", "down"} <= life.features

    def assert_complete():
        review(life)
        for subscriber in life.subscribers:
            if subscriber.is_reading:
                subscriber.assert_complete(only_prompt=has_link)

    eventually(assert_complete)


@checker(PROMISE, needs="subscribers")
def connected_subscribers_keep_up(life):
    collect_reported_losses(life)
    review(life)
    for subscriber in life.subscribers:
        if subscriber.is_reading:
            subscriber.assert_complete(only_prompt=True)


@checker(PROMISE, Moment.END, needs="subscribers")
def sessions_get_every_message(life):
    collect_reported_losses(life)
    review(life)
    for receiver in life.receivers.values():
        receiver.prepare_to_receive()
    review(life)
    for receiver in life.receivers.values():
        if receiver.session:
            receiver.assert_complete()
    if any(not connection.is_closed for connection in life.abandoned):
        raise NotYet("a gateway that was frozen keeps a connection whose client has moved")
