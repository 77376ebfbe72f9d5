"""The decorators that add features, actions, hooks, checkers and troubles to the test."""

import enum
from dataclasses import dataclass
from typing import Callable


class Event(enum.Enum):
    """When a hook runs."""

    CONFIGURE = "before the first start"
    SET_UP = "after the first start, before the first action"
    READY = "after all SET_UP hooks: the first topics and users exist"
    OFFER = "before MQTT sessions are changed or checked; hooks enter new messages in the model"
    FROZEN = "after a gateway has been frozen"
    UNSTEADY = "after the network has changed, which the gateways may not have noticed yet"
    APART = "while the gateways in `life.lone` serve alone"
    BACKING_UP = "before the backups are taken"
    CARDS_LOST = "after a restore, before the restored gateways start"
    RESTORED = "after restored gateways have started"
    WIND_DOWN = "after the last action, before the last check"
    ENDED = "after the last check, with the gateways stopped; the model no longer applies"


class Moment(enum.Enum):
    """When a checker runs."""

    STARTING = "repeatedly while a gateway starts; the checker also receives that gateway"
    SETTLED = "between actions and after every fault; `life.survey` is up to date"
    END = "after the last action, with the gateways still running"
    QUIET = "after the END checkers have passed, so that nothing is in progress"
    STOPPED = "after the gateways have stopped for the last time"


@dataclass(frozen=True)
class Entry:
    function: Callable
    needs: frozenset
    when: object = None
    weight: float = 0
    during_outage: bool = False
    promise: str = ""

    @property
    def name(self):
        return self.function.__name__


FEATURES = {}
NETWORK_FEATURES = set()
ACTIONS = []
HOOKS = []
CHECKERS = []
TROUBLES = []


def feature(name, chance, needs=""):
    """Declares a feature that a seed enables with the given probability.

    One that needs `network` is drawn only with `--network`, and the others only without it.
    """
    FEATURES[name] = chance
    if needs == "network":
        NETWORK_FEATURES.add(name)


def action(weight, needs="", during_outage=False):
    """Registers `function(life)` as an action.

    `weight` is its relative frequency, and `needs` lists the features that it requires, separated
    by spaces. With `during_outage` it may also run while one gateway of a site is down.
    """
    return _register(ACTIONS, needs, weight=weight, during_outage=during_outage)


def hook(event, needs=""):
    """Registers `function(life)` to run at an event, after the hooks of the files it imports."""
    return _register(HOOKS, needs, when=event)


def checker(promise, moment=Moment.SETTLED, needs=""):
    """Registers `function(life)` as a checker of a promise.

    It raises `Broken` for a violation, and `NotYet` for a difference that may still go away.
    """
    return _register(CHECKERS, needs, when=moment, promise=promise)


def trouble(needs=""):
    """Registers `function(life)`, which yields each `Trouble` that the model shows at present."""
    return _register(TROUBLES, needs)


def _register(entries, needs, **fields):
    def decorate(function):
        entries.append(Entry(function, frozenset(needs.split()), **fields))
        return function

    return decorate
