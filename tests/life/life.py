"""One life: its state, its main loop, and the operations that several features share."""

import faulthandler
import random
import signal
import time
from collections import Counter

from . import sabotage, survey, waiting
from .clients.wire import Cluster
from .gateways import Addresses, Site
from .model import History, Ledger
from .registry import ACTIONS, CHECKERS, HOOKS, TROUBLES, Event, Moment
from .seeds import draw_features
from .waiting import Broken, eventually

# The checkers run after every fault, and after this many actions.
CHECK_EVERY = 8
# A life that makes no progress for this many times the patience is stuck in a client library.
PATIENCES_PER_NOTE = 6
# Seconds for which a deliberate violation must persist.
SABOTAGE_PATIENCE = 5
# Seconds that a site may need to replace a gateway in all its roles.
SITE_RECOVERY_SECONDS = 15


class Life:
    """The state of a life. Features add attributes for their own clients in their hooks."""

    def __init__(self, options, seed, directory):
        self.options = options
        self.seed = seed
        self.directory = directory
        self.random = random.Random(seed)
        if options.sabotage:
            self.features = sabotage.BY_NAME[options.sabotage][1]
        else:
            self.features = draw_features(options, seed)
        self.addresses = Addresses()
        size = 3 if options.site else 1
        self.site = Site("gateway", size, options.weir, directory, self.addresses)
        self.kafka = Cluster(lambda: [g.kafka for g in self.site.running], lambda: self.site.admin)
        self.history = History()
        self.ledger = Ledger()
        self.survey = []
        # Counts restores, and faults of any kind, so that a client can tell what it has survived.
        self.restores = 0
        # The highest leader epoch so far, as a time: each start takes the next second at least.
        self.epoch_second = 0
        self.faults = 0
        # When gateways were killed, frozen or thawed, and when the latest restore began.
        self.crash_times = []
        self.restored_at = 0
        # True while an action runs concurrently with a kill or a freeze.
        self.is_amid_fault = False
        # Counts the deletions and partition changes of each topic name.
        self.topic_changes = Counter()
        self.trace = []
        self._step = 0
        self._started_at = time.monotonic()

    def run(self):
        self.note("features: " + " ".join(sorted(self.features)))
        self.emit(Event.CONFIGURE)
        self.site.start(self.site.gateways)
        self.site.wait_in_sync()
        self.emit(Event.SET_UP)
        self.emit(Event.READY)
        for self._step in range(1, self.options.steps + 1):
            # A generator per step keeps a difference in timing from changing all later choices.
            self.random = random.Random(f"{self.seed}/{self._step}")
            self.act()
            if self._step % CHECK_EVERY == 0:
                self.check()
        self.note("wind down")
        self.emit(Event.WIND_DOWN)
        if self.options.sabotage:
            sabotage.BY_NAME[self.options.sabotage][0](self)
            waiting.patience = SABOTAGE_PATIENCE
        self.check()
        self.check(Moment.END)
        eventually(lambda: self.run_checkers(Moment.QUIET))
        self.site.stop(self.site.gateways, signal.SIGTERM)
        self.check(Moment.STOPPED)
        self.emit(Event.ENDED)

    def note(self, text):
        """Adds a line to the trace, which a failure prints, and rearms the watchdog."""
        faulthandler.dump_traceback_later(PATIENCES_PER_NOTE * self.options.patience, exit=True)
        elapsed = time.monotonic() - self._started_at
        clock = time.strftime("%H:%M:%S", time.gmtime())
        self.trace.append(f"{clock} {elapsed:6.2f} s  step {self._step:<3} {text}")
        with (self.directory / "trace.log").open("a") as file:
            print(self.trace[-1], file=file)

    def chance(self, probability):
        return self.random.random() < probability

    def act(self, during_outage=False):
        """Performs a random action."""
        actions = [a for a in self._enabled(ACTIONS) if a.during_outage or not during_outage]
        if self.options.network:
            actions = [action for action in actions if "network" in action.needs]
        self.random.choices(actions, [a.weight for a in actions])[0].function(self)

    def emit(self, event):
        for entry in self._enabled(HOOKS):
            if entry.when == event:
                entry.function(self)

    def check(self, moment=Moment.SETTLED):
        """Runs the checkers of a moment until none of them sees a difference."""

        def attempt():
            if moment != Moment.STOPPED:
                for gateway in self.site.running:
                    gateway.assert_alive()
                self.survey = survey.take(self)
            self.run_checkers(moment)

        eventually(attempt)

    def run_checkers(self, moment, *arguments):
        for entry in self._enabled(CHECKERS):
            if entry.when == moment:
                try:
                    entry.function(self, *arguments)
                except Broken as broken:
                    broken.promise = broken.promise or entry.promise
                    raise

    def troubles(self):
        return [found for entry in self._enabled(TROUBLES) for found in entry.function(self)]

    def stop(self, gateways, how):
        self.note(f"{'stop' if how == signal.SIGTERM else 'kill'} {gateways}")
        self.faults += 1
        self.site.stop(gateways, how)
        if how != signal.SIGTERM:
            self.crash_times.append(time.monotonic())

    def start(self, gateways):
        self.note(f"start {gateways}")
        self.site.start(gateways, lambda gateway: self.run_checkers(Moment.STARTING, gateway))
        self.epoch_second = max(self.epoch_second + 1, int(time.time()))

    def has_crashed_since(self, moment):
        """Tells whether a gateway has crashed, or a site was recovering from that, since then."""
        recovery = SITE_RECOVERY_SECONDS if self.options.site else 0
        return any(at + recovery > moment for at in self.crash_times)

    def some_gateway(self):
        return self.random.choice(self.site.running)

    def _enabled(self, entries):
        without = self.options.without
        return [e for e in entries if e.needs <= self.features and e.name not in without]
