"""A downlink sends the committed Kafka records of every topic of the model to subscribers."""

import time

from ..delivery import Message, offer
from ..registry import Event, feature, hook
from ..waiting import Broken

feature("downlink", 0.5)

PROMISE = "CommandsOnce"
# A command counts as published when the downlink reads it. Without a fault, that is at most this
# many seconds after consumers can read it, even on a new topic.
LAG_SECONDS = 6
# Subscribers find the commands under this prefix.
PREFIX = "down/"


class Command(Message):
    is_prompt = False

    def __init__(self, life, record, qos):
        super().__init__(life, record, PREFIX + record.topic, qos)
        # The number of faults so far, and since when it has been readable without another one.
        self._faults = self._readable_at = None

    def was_read(self, life):
        """Whether the downlink must have read the command, which consumers can read."""
        if self._faults != life.faults or len(life.site.running) < len(life.site.gateways):
            self._faults, self._readable_at = life.faults, time.monotonic()
        is_overdue = time.monotonic() > self._readable_at + LAG_SECONDS
        is_calm = not life.has_crashed_since(self._readable_at)
        return self in life.history.delivered or is_overdue and is_calm

    def is_required(self, life):
        """Deleting a record makes no difference once the downlink has read it."""
        return self.record in life.lasting_commands or self in life.history.delivered

    def judge_repeat(self, life, receiver, first, again):
        is_forgotten = life.restored_at > first.at and self.is_forgotten_by_a_restore()
        if not (is_forgotten or receiver.may_get_command_again(first, again)):
            raise Broken(f"{receiver} got {self} twice", PROMISE)

    def is_forgotten_by_a_restore(self):
        """Only the card knows what has become of a local producer's command."""
        return True

    def may_be_late_for(self, life, session):
        # After a restart, clients with clean sessions get what may not have been acknowledged.
        return life.faults > 0 and not session.is_persistent


@hook(Event.CONFIGURE, needs="downlink")
def configure_downlink(life):
    life.downlink = {"topic": "t-*", "to": PREFIX + "{topic}", "qos": 1 + life.seed % 2}
    life.site.config.setdefault("mqtt.downlink", []).append(life.downlink)
    # The highest serial number that `offer_commands` has seen.
    life.last_command = 0
    # The records that the downlink may still read.
    life.history.unread_commands = []


@hook(Event.OFFER, needs="downlink")
def offer_commands(life):
    history = life.history
    for serial, record in list(life.ledger.records.items()):
        if serial > life.last_command and record.topic.startswith("t-") and not record.provenance:
            history.unread_commands.append(record)
            life.last_command = serial
    sequences, life.lasting_commands = {}, set()
    for topic, partition in history.partitions():
        for offset, record in history.readable(partition):
            sequences[record] = [(topic.uid, partition.number)] * record.is_ordered
            if topic.keeps_everything and offset >= partition.start:
                life.lasting_commands.add(record)
    unread, released = [], life.released
    life.released = {}
    history.unread_commands.sort(key=lambda it: (released.get(it, it.serial), it in released))
    for record in history.unread_commands:
        if record.value is None or history.transactions.get(record.transaction) == "aborted":
            continue
        if history.is_committed(record):
            command = life.messages.get(record) or Command(life, record, life.downlink["qos"])
            command.sequences = sequences.get(record, ())
            offer(life, command)
            if record in released:
                queue_last(life, command)
            if record in sequences and command.was_read(life):
                continue
        unread.append(record)
    history.unread_commands = unread


def queue_last(life, command):
    """A command that waited for a transaction enters the queues after those that overtook it."""
    for session in life.history.sessions.values():
        if command in session.offered:
            session.offered[command] = session.offered.pop(command)
