"""An aged site lives through a month, and must warn of each fault once and of nothing else.

Three gateways have the data of a year and the settings of a new package, plus a mirror with fleet
reports, a rule, a downlink and two alarms. `devices.py` has the building that they serve,
`events.py` the calendar, and `watch.py` the judge.

Only the idle time is compressed. A day has three visits, each of which takes a few seconds of real
time. Between two visits, once nothing is in progress, the wall clocks and the monotonic clocks of
the gateways and of the centre jump by eight hours together. No timeout, interval or retention is
shortened. This differs from a real month in these ways:

- A device reports once in a visit, or once a day, so its usual pause is hours and not minutes.
  Devices ask for no keep-alive, which every jump would exceed.
- To the gateways, a jump is a stall of all three, and they elect their leaders anew. Until the
  site has settled, a query, a mirror or a downlink may therefore be reported as stuck or behind.
- Their periodic checks see only the visits, so an hour's rate rests on few samples. While the link
  is down, MIRROR LOSS AHEAD therefore counts as true.
- The log has 64 MiB. The year's readings go on at their rate, and make it wrap. Its replicas may
  then differ enough for SHORT HISTORY, which counts as true if the test measures that difference.

A shorter month has the same events closer together, and ends when the last one has.
"""

import json
from concurrent.futures import ThreadPoolExecutor

from .. import aging
from ..features.access import ADMIN, assert_knows_admin
from ..features.trouble import PROMISE
from ..gateways import Site, host_port
from ..life import Life
from ..link import Link
from ..waiting import Broken, NotYet, eventually
from . import events
from .devices import FREEZER, LOGIN, SIREN, Building
from .events import VISITS_PER_DAY
from .watch import OF_A_LONG_DISTURBANCE, Watch

CLIENTS_AT_ONCE = 32
READINGS_PER_VISIT = aging.LARGE.count // 365 // VISITS_PER_DAY


class Month(Life):
    visit_seconds = aging.DAY_SECONDS // VISITS_PER_DAY

    def __init__(self, options, seed, directory):
        super().__init__(options, seed, directory)
        self.features = {"month"}
        self.centre = Site("centre", 1, options.weir, directory, self.addresses)
        self.building = Building(self)
        self.watch = Watch(self)
        self.visit = self.visited_at = 0
        # The sensors whose alarm is raised, and the visit from which on it must be shown.
        self.alarms = {}
        self.dead_sensors = set()
        self.has_uneven_history = False
        self._old_end = aging.LARGE.count

    @property
    def now(self):
        return self.clocks.now()

    @property
    def date(self):
        return f"day {self.visit / VISITS_PER_DAY:.1f}"

    @property
    def is_morning(self):
        return self.visit % VISITS_PER_DAY == 0

    def run(self):
        self._install()
        self._commission()
        self.watch.start()
        visits = self.options.month * VISITS_PER_DAY
        # Sensors need two days to show their habits.
        first = 2 * VISITS_PER_DAY
        coming = [(first + (day - 2) * (visits - first) // 28, it) for day, it in events.CALENDAR]
        running = []
        while self.visit < visits or running:
            self._step = self.visit
            while coming and coming[0][0] <= self.visit:
                self.note(coming[0][1].__name__.replace("_", " "))
                running.append(coming.pop(0)[1](self))
            running = [event for event in running if next(event, True) is None]
            self._report_readings()
            self.look()
            self._skip_idle_time()
        self.look()
        self._assert_log_has_wrapped()
        self.watch.verdict()

    def look(self):
        def attempt():
            statuses, row = self.watch.look()
            self._check_sensors(statuses, row)

        try:
            eventually(attempt, PROMISE)
        except Broken as broken:
            self.watch.find("last", str(broken))
            self.watch.verdict()

    def stop(self, gateways, how):
        self.watch.disturb()
        super().stop(gateways, how)

    def start(self, gateways):
        self.note(f"start {gateways}")
        self.site.start(gateways)
        self.site.wait_in_sync()

    def administer(self, *arguments, at=None, stdin=""):
        self.note(f"weir {' '.join(arguments)}")
        (at or self.some_gateway()).cli(*arguments, login=ADMIN, stdin=stdin)

    def wait_until_served(self, gateways):
        """Waits until these gateways form the site, and one of them runs the alarms."""

        def attempt():
            states = []
            for gateway in gateways:
                status = gateway.api("status")
                if status["partitions_without_leader"] or not status["controller_reachable"]:
                    raise NotYet(f"{gateway} lacks a leader")
                if cut := status["mqtt"].get("cut"):
                    raise NotYet(f"{gateway} serves alone: {cut}")
                states += [it["state"] for it in status["queries"] if it["runs_here"]]
            if states != ["running"] * 2:
                raise NotYet(f"the states of the alarms are {states}")

        eventually(attempt, "LocalFirst")

    def _install(self):
        self.aged = aging.install(self.site, self.addresses)
        self.clocks = aging.Clocks(self.directory, [*self.site.gateways, *self.centre.gateways])
        link = self.addresses.take()
        self.link = Link(link, self.centre.gateways[0].kafka)
        self.centre.config |= {"kafka": {"advertise": host_port(link)}, "auth": {"anonymous": True}}
        self.centre.start(self.centre.gateways)
        flash = {"bytes": f"{aging.LOG_MIB}MiB", "slot_bytes": aging.SLOT}
        mirror = {"name": "central", "bootstrap": [host_port(link)], "prefix": "{site}."}
        self.site.config = {
            # As in `boards/package.d/weir.toml`.
            "auth": {"anonymous": False, "default": "deny"},
            "mqtt": {"acknowledge_alone": True},
            "flash": flash | {"card_tbw": "auto", "keep_until_full": True},
            "fleet": {"name": "plant-7"},
            "mirror": [mirror | {"topics": ["sensors", "warm"]}],
            "mqtt.rule": [{"filter": "meters/#", "topic": "meters"}],
            "mqtt.downlink": [{"topic": "warm", "to": SIREN + "{key}", "retain": True}],
        }
        self.site.start(self.site.gateways)

    def _commission(self):
        self.site.gateways[0].cli("user", "add", ADMIN[0], stdin=ADMIN[1])
        self.site.admin = ADMIN
        for gateway in self.site.gateways:
            eventually(lambda gateway=gateway: assert_knows_admin(gateway))
        self.site.wait_in_sync()
        self.administer("user", "add", LOGIN[0], stdin=LOGIN[1])
        for operation in "read", "write":
            self.administer("acl", "add", LOGIN[0], operation, "--mqtt", "#")
        self.administer("sql", events.FREEZER_ALARM.format("temperature"))
        self.administer("sql", events.SILENCE_ALARM)
        self.site.wait_in_sync()
        self.wait_until_served(self.site.gateways)
        self.watch.disturb()

    def _report_readings(self):
        self.note(f"{self.date}: the devices report")
        with ThreadPoolExecutor(CLIENTS_AT_ONCE) as pool:
            visits = [client.visit for client in self.building.clients]
            pending = [pool.submit(eventually, visit, "LocalFirst") for visit in visits]
            self._continue_old_readings()
            for visit in pending:
                visit.result()

    def _continue_old_readings(self):
        offsets = range(self._old_end, self._old_end + READINGS_PER_VISIT)
        producer = aging.new_producer(self.site)
        # Readings beyond the year get the time of its end.
        aging.produce(producer, aging.LARGE, offsets, int(self.now) - aging.YEAR_SECONDS)
        producer.close()
        self._old_end = offsets.stop

    def _check_sensors(self, statuses, row):
        """Only the freezer and the dead sensors raise alarms, and the siren follows the former."""
        due = {sensor for sensor, visit in self.alarms.items() if visit <= self.visit}
        for gateway, status in statuses.items():
            raised = {it["sensor"] for it in status["raised_alarms"]["raised"]}
            if false := raised - self.alarms.keys() - self.dead_sensors - {FREEZER}:
                self.watch.find("alarm", f"{gateway} shows false alarms for {sorted(false)}")
            if not due <= raised - false <= self.alarms.keys():
                raise NotYet(f"{gateway} shows alarms for {raised} instead of {due}")
        silent = row["report"].get("silent_names", [])
        if not set(silent) <= self.dead_sensors:
            self.watch.find("silent", f"the fleet view calls {silent} silent")
        commands = [json.loads(arrival.payload) for arrival in list(self.building.siren.inbox)]
        if bool(commands and commands[-1]["ALARM"]) != (FREEZER in self.alarms):
            raise NotYet(f"the siren has got {commands}, and the alarms are {due}")

    def _skip_idle_time(self):
        eventually(self._assert_idle, PROMISE)
        self.note("the clocks jump")
        self.watch.disturb(is_jump=True)
        self.visit += 1
        aging.jump(self.site, self.clocks, self.visit_seconds)
        self.visited_at = self.now - 60
        self.wait_until_served(self.site.running)

    def _assert_idle(self):
        """Work that a jump interrupted would seem to have been stuck for hours."""
        statuses = [gateway.api("status") for gateway in self.site.running]
        lags = [it.get("lag") for status in statuses for it in status["queries"] if it["runs_here"]]
        if self.link.is_up:
            # The gateways that stand by show -1.
            lags.append(max(it["lag"] for status in statuses for it in status["mirror"]["routes"]))
        if any(lag != 0 for lag in lags):
            raise NotYet(f"the alarms and the mirror lag by {lags}")
        if any(waiting := [status["mqtt"]["waiting"]["records"] for status in statuses]):
            raise NotYet(f"the gateways have yet to store {waiting} MQTT messages")
        labels = {problem["label"] for status in statuses for problem in status["problems"]}
        known = [(fault.label, *fault.consequences) for fault in self.watch.faults]
        if passing := (labels & OF_A_LONG_DISTURBANCE).difference(*known):
            raise NotYet(f"the grace period of {passing} would end with the jump")

    def _assert_log_has_wrapped(self):
        for gateway in self.site.running:
            if aging.stored(gateway, aging.LARGE)["log_start"] <= self.aged.start:
                raise Broken(f"the log of {gateway} has not wrapped during the month")
