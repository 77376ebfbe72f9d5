"""Persistent MQTT sessions receive publishes and downlinks, at whichever gateway they return.

The sessions take part only with `--subscribers`. The downlink is configured either way.
"""

from ..clients.mqtt import MqttClient
from ..model import JOURNAL
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually

feature("downlink", 0.5)

FILTERS = ["plant/#", "plant/a/#", "down/#"]


@hook(Event.CONFIGURE, needs="downlink")
def configure_downlink(life):
    life.site.config["mqtt.downlink"] = [{"topic": JOURNAL, "to": "down/{topic}"}]


class Session:
    """A persistent session with one subscription, and everything that it has received."""

    def __init__(self, life, topic_filter):
        self._life = life
        self._filter = topic_filter
        self.name = f"subscriber-{life.ledger.next_number()}"
        self._version = life.random.choice([3, 5])
        self._messages = []
        self.client = None
        self.connect()
        self.client.subscribe(topic_filter, qos=life.random.choice([1, 2]))
        self._subscribed_at = life.ledger.next_number()

    def __repr__(self):
        return f"{self.name} of {self._filter}"

    def connect(self):
        life = self._life
        gateway = life.some_gateway()
        self.client = MqttClient(gateway, self.name, life.site.admin, self._version, True)

    def disconnect(self):
        self.client.close()
        self._messages += self.client.messages
        self.client = None

    def matches(self, record):
        topic = record.provenance.get("mqtt.topic", "")
        if record.topic == JOURNAL and "downlink" in self._life.features:
            topic = f"down/{JOURNAL}"
        return topic.startswith(self._filter.removesuffix("#"))

    def assert_complete(self):
        life = self._life
        messages = [m for m in self._messages + self.client.messages if not m.retain]
        received = list(dict.fromkeys(life.ledger.identify(m.payload) for m in messages))
        latest = {}
        for record in received:
            is_early = record.serial < self._subscribed_at and record.transaction is None
            if is_early or not self.matches(record) or not life.ledger.was_committed(record):
                raise Broken(f"{self} got {record}, which is not for it", "Complete")
            if sender := record.provenance.get("mqtt.client_id"):
                if record.serial < latest.get(sender, 0):
                    raise Broken(f"{self} got {record} after #{latest[sender]}", "Complete")
                latest[sender] = record.serial
        if missing := sorted(self._owed() - set(received), key=lambda record: record.serial):
            raise NotYet(f"{self} has not got {len(missing)} messages: {missing[:5]}", "Complete")

    def _owed(self):
        history, ledger = self._life.history, self._life.ledger
        owed = {record for record in ledger.records.values() if record.provenance and record.acked}
        for partition in history.topics[JOURNAL].partitions:
            owed |= {record for _, record in history.retained(partition)}
        return {r for r in owed if r.serial > self._subscribed_at and self.matches(r)}


@hook(Event.SET_UP, needs="subscribers")
def subscribe_first_sessions(life):
    life.sessions = [Session(life, topic_filter) for topic_filter in FILTERS]


@hook(Event.RESTORED, needs="subscribers")
def replace_sessions(life):
    """A restore may lose sessions and their messages, so new ones take over."""
    for session in life.sessions:
        if session.client:
            session.disconnect()
    subscribe_first_sessions(life)


@action(1, needs="subscribers")
def subscribe(life):
    life.sessions.append(Session(life, life.random.choice(FILTERS)))
    life.note(f"{life.sessions[-1]} subscribes")


@action(6, needs="subscribers")
def leave_or_return(life):
    session = life.random.choice(life.sessions)
    life.note(f"{session} {'leaves' if session.client else 'returns'}")
    if session.client:
        return session.disconnect()
    session.connect()
    eventually(session.assert_complete)


@checker("Complete", Moment.END, needs="subscribers")
def sessions_get_every_message(life):
    for session in life.sessions:
        if not session.client:
            session.connect()
        session.assert_complete()
