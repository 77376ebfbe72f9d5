"""Devices with a will disconnect cleanly, vanish, or stay until a fault ends their connection."""

import time

from ..delivery import Message, offer
from ..registry import Event, action, hook
from .messages import DEFAULT_TOPIC, TOPICS, Publisher

# The removal of a will is not acknowledged, so a crash within this many seconds may undo it.
REMOVAL_SECONDS = 2


class Will(Message):
    is_prompt = False

    def __init__(self, life, gateway=None):
        record = life.ledger.new_record(DEFAULT_TOPIC, None)
        super().__init__(life, record, f"will/{record.serial}", life.random.choice([1, 2]))
        self._faults = life.faults
        self._left_at = None
        self._is_due = False
        self.device = Publisher(life, will=(self.topic, record.value, self.qos), gateway=gateway)

    def withdraw(self):
        self._left_at = time.monotonic()

    def become_due(self, life):
        self._is_due = True
        offer(life, self)

    def may_repeat(self, life):
        return life.has_crashed_since(self.record.sent_at)

    def may_be_late_for(self, life, session):
        if self._left_at:
            return any(0 < at - self._left_at < REMOVAL_SECONDS for at in life.crash_times)
        # A site may give up on a frozen gateway before the device does.
        return self._is_due or self._faults != life.faults


@hook(Event.CONFIGURE)
def prepare_wills(life):
    # The wills of the devices that are connected.
    life.wills = []


@action(3, needs="subscribers")
def connect_with_will(life):
    will, sequel = Will(life), life.random.choice(["leaves", "vanishes", "stays", "stays"])
    life.note(f"{will.device} connects with the will {will} and {sequel}")
    if sequel == "leaves":
        will.device.finish([will.device.draw(life.random.choice(TOPICS), 1)])
        will.withdraw()
    elif sequel == "vanishes":
        will.device.connection.vanish()
        will.become_due(life)
    else:
        life.wills.append(will)


@hook(Event.OFFER)
def offer_wills_of_lost_connections(life):
    for will in [will for will in life.wills if will.device.connection.is_closed]:
        life.wills.remove(will)
        will.become_due(life)


@hook(Event.CARDS_LOST)
def end_connections_with_wills(life):
    for will in life.wills:
        will.device.connection.vanish()
    offer_wills_of_lost_connections(life)
