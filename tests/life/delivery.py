"""The model of MQTT delivery: the messages that each session must receive, and those that it has received.

A `Session` is the broker's side. It is part of the history, so a restore rolls it back. A `Receiver` is the
client's side, which remembers what has arrived in any history.
"""

from collections import deque
from dataclasses import dataclass, field
from itertools import accumulate

from paho.mqtt.client import topic_matches_sub as matches

from .registry import Event
from .waiting import Broken, NotYet

PROMISE = "Complete"
# What a waiting message takes in memory beside its payload.
MESSAGE_OVERHEAD_BYTES = 200


class Message:
    """An MQTT publish. Subclasses describe the messages that take other ways."""

    # Whether subscribers must have it at every check. Others may take seconds, and are awaited
    # only now and then.
    is_prompt = True

    def __init__(self, life, record, topic, qos, sequences=()):
        self.record = record
        self.topic = topic
        self.qos = qos
        # Messages that share one of these keys must arrive in the order of their serial numbers.
        self.sequences = sequences
        life.messages[record] = self

    def __deepcopy__(self, memo):
        return self

    def __repr__(self):
        return f"{self.record} ({self.topic}, QoS {self.qos})"

    def is_required(self, life):
        """Whether the sessions that it was offered to must receive it."""
        return True

    def may_repeat(self, life):
        """Whether it may have entered the broker more than once."""
        return self.record.may_repeat

    def judge_repeat(self, life, receiver, first, again):
        if not (self.may_repeat(life) or receiver.may_get_again(first, again)):
            raise Broken(f"{receiver} got {self} twice", PROMISE)

    def may_be_late_for(self, life, session):
        """Whether it may reach a session that it was not offered to."""
        return False


@dataclass
class Session:
    qos: int
    is_persistent: bool
    # Filters of the topics that ACLs hide from it.
    denied: tuple = ()
    # The serial number at which each subscription was made, by filter.
    subscriptions: dict = field(default_factory=dict)
    # The same for all subscriptions that it has ever had.
    past_subscriptions: dict = field(default_factory=dict)
    # Every message that it may receive, with the filters that oblige the broker to send it.
    offered: dict = field(default_factory=dict)
    # The connection that was reading when a message with QoS 0 was offered.
    listening: "Listening" = field(default_factory=lambda: Listening())
    # The records that were retained when it subscribed.
    retained: set = field(default_factory=set)

    def subscribe(self, topic_filter, serial):
        self.subscriptions.setdefault(topic_filter, serial)
        self.past_subscriptions[topic_filter] = self.subscriptions[topic_filter]

    def unsubscribe(self, topic_filter):
        """Messages that are waiting may still be sent (MQTT 5.0, 3.10.4)."""
        del self.subscriptions[topic_filter]
        for filters in self.offered.values():
            filters.discard(topic_filter)

    def matching(self, topic, filters):
        if any(matches(denied, topic) for denied in self.denied):
            return []
        return [topic_filter for topic_filter in filters if matches(topic_filter, topic)]


class Listening(dict):
    """Connections by message. No connection survives a restore, so a backup holds none."""

    def __deepcopy__(self, memo):
        return Listening()


def offer(life, message, but=None):
    """Enters a message for the sessions that are subscribed now."""
    for name, session in life.history.sessions.items():
        filters = session.matching(message.topic, session.subscriptions)
        if filters and name != but:
            older = {f for f in filters if session.subscriptions[f] < message.record.serial}
            session.offered.setdefault(message, older)
            session.listening.setdefault(message, life.receivers[name].steady_connection)


def review(life):
    """Brings the model up to date and judges all arrivals. Precedes every change to a session."""
    life.emit(Event.OFFER)
    for receiver in life.receivers.values():
        receiver.review()


class Receiver:
    """Judges the messages that arrive for the session with its name."""

    is_ordered = True
    # A queue that takes less memory than this survives a full disk.
    safe_queue_bytes = 64 << 10

    def __init__(self, life, name):
        self.life = life
        self.name = name
        # Its name in the gateways' reports of lost messages.
        self.reported_name = name
        self.inbox = deque()
        # The first arrival of each message, and the records that have arrived as retained.
        self.received = {}
        self.received_retained = set()
        self._latest = {}
        life.receivers[name] = self

    def __repr__(self):
        filters = sorted(self.session.subscriptions) if self.session else "no session"
        return f"{self.name} ({filters})"

    @property
    def session(self):
        return self.life.history.sessions.get(self.name)

    @property
    def steady_connection(self):
        """The connection that must get messages with QoS 0, if there is one."""
        return None

    def prepare_to_receive(self):
        """Connects and resumes reading, if necessary."""

    def may_get_again(self, first, again):
        """Whether the broker may send one message in both of these arrivals."""
        raise NotImplementedError

    def may_get_command_again(self, first, again):
        """The same for a command, unless a restore lies between them."""
        return self.may_get_again(first, again)

    def forget_order(self):
        self._latest.clear()

    def review(self):
        while self.inbox:
            arrival = self.inbox.popleft()
            # Tombstones and the clearing of retained messages have no serial number.
            if arrival.payload:
                self._judge(arrival)

    def assert_complete(self, only_prompt=False):
        missing = [
            message
            for message, filters in self.session.offered.items()
            if filters and message not in self.received and (message.is_prompt or not only_prompt)
            if message.is_required(self.life) and self._is_guaranteed(message)
        ]
        if missing and self.reported_name in self.life.reported_losses:
            exposed = self._exposed_to_a_limit()
            for message in exposed.intersection(missing):
                self.session.offered[message].clear()
            missing = [message for message in missing if message not in exposed]
        if missing:
            raise NotYet(f"{self} misses {len(missing)} messages: {missing[:4]}", PROMISE)

    def _exposed_to_a_limit(self):
        """The messages that a long queue may lose: any to a full disk, the oldest to its own limit."""
        messages = list(self.session.offered)
        sizes = [len(message.record.value) + MESSAGE_OVERHEAD_BYTES for message in messages]
        if self.life.has_filled_log and sum(sizes) >= self.safe_queue_bytes:
            return set(messages)
        limit = self.life.site.config.get("mqtt", {}).get("session_queue_bytes", sum(sizes))
        if sum(sizes) <= limit:
            return set()
        kept = sum(total <= limit // 2 for total in accumulate(reversed(sizes)))
        return set(messages[: len(messages) - kept])

    def _is_guaranteed(self, message):
        if min(message.qos, self.session.qos) > 0:
            return True
        connection = self.session.listening.get(message)
        return connection is not None and connection is self.steady_connection

    def _judge(self, arrival):
        life, session = self.life, self.session
        record = life.ledger.identify(arrival.payload)
        message = life.messages.get(record)
        if message is None or message.topic != self._local_topic(arrival):
            self._fail(f"{record} on {arrival.topic}, where it was never published")
        if arrival.shadowed_by is not None:
            self._fail(f"{message} with the packet identifier of an unreleased message")
        if arrival.qos != min(message.qos, session.qos):
            self._fail(f"{message} with QoS {arrival.qos} for a subscription with {session.qos}")
        if arrival.retain:
            # A session that is resumed may still be owed retained messages, and gets today's.
            if record not in session.retained and message not in session.offered:
                self._fail(f"{message} as retained, which it was not at the time")
            return self.received_retained.add(record)
        if message not in session.offered and not self._may_be_late(message):
            self._fail(f"{message}, which is not for it")
        life.history.delivered.add(message)
        first = self.received.setdefault(message, arrival)
        if first is not arrival:
            message.judge_repeat(life, self, first, arrival)
        elif self.is_ordered and session.offered.get(message):
            self._judge_order(message, arrival)

    def _judge_order(self, message, arrival):
        for key in message.sequences:
            # The order between connections is that of the acks, which QoS 0 does not wait for.
            if key == message.topic and arrival.qos == 0:
                continue
            latest = self._latest.get(key)
            if latest and latest.record.serial > message.record.serial:
                self._fail(f"{message} out of order, after {latest}")
            self._latest[key] = message

    def _may_be_late(self, message):
        session = self.session
        has_subscribed = session.matching(message.topic, session.past_subscriptions)
        return has_subscribed and message.may_be_late_for(self.life, session)

    def _local_topic(self, arrival):
        return arrival.topic

    def _fail(self, what):
        raise Broken(f"{self} got {what}", PROMISE)
