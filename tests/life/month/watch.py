"""The operator's eye: compares every warning of the site with the faults that are known."""

import contextlib
import json
import threading
import time
from dataclasses import dataclass

from ..features.aged import has_uneven_history
from ..features.trouble import PROMISE, warnings
from ..gateways import host_port
from ..waiting import Broken, NotYet

POLL_SECONDS = 0.3
# True of a gateway that starts, or that waits for an election.
OF_ANY_DISTURBANCE = {"NOT SERVING", "SERVING ALONE", "MERGING"}
# True as well, but worth a warning only once the manual's shortest grace period has passed.
OF_A_LONG_DISTURBANCE = {
    *("NO CONTROLLER", "NO LEADER", "LINK BROKEN", "QUERY WAITING", "MIRROR DOWN", "NOT REPORTING"),
    *("GATEWAY OFFLINE", "UNDER-REPLICATED", "NO REDUNDANCY", "ONE COPY"),
}
GRACE_SECONDS = 10
# True right after a jump of the clocks, during which nothing has made progress, and a late will
# may have waited.
OF_A_JUMP = {"QUERY STUCK", "DOWNLINK STUCK", "MIRROR STUCK", "MIRROR BEHIND"}


@dataclass(eq=False)
class Fault:
    label: str
    # Text in the problem's name or summary.
    subject: str = ""
    # Other labels that are true because of it.
    consequences: tuple = ()
    # The state in which the fleet view shows it, if not under its label, and any others.
    states: tuple = ()
    # The visit from which on it must be reported.
    due: int = 0
    is_mended: bool = False
    was_shown: bool = False

    def matches(self, problem):
        text = f"{problem['name']} {problem['summary']}"
        return problem["label"] == self.label and self.subject in text

    def is_in_fleet(self, entry):
        if self.states:
            return entry["kind"] == self.states[0]
        return entry["message"].startswith(f"{self.label}: ") and self.subject in entry["message"]

    def __str__(self):
        return f"{self.label} {self.subject}".strip()


class Watch:
    def __init__(self, month):
        self.faults = []
        # The first instance of each false warning or other wrong report.
        self.findings = {}
        self._month = month
        self._disturbed_at = None
        self._has_jumped = False
        # The poller holds it, so a status is judged by the faults of the time when it was taken.
        self._lock = threading.RLock()

    def start(self):
        threading.Thread(target=self._poll, daemon=True).start()

    def expect(self, fault, visits=0):
        """Enters a fault that must be reported within a number of visits."""
        self._month.note(f"expect {fault}")
        fault.due = self._month.visit + visits
        self.faults.append(fault)
        return fault

    def disturb(self, is_jump=False):
        """Announces a reboot or a jump of the clocks. It lasts until the next `look` passes."""
        self._disturbed_at = self._disturbed_at or time.monotonic()
        self._has_jumped |= is_jump

    def look(self):
        """Requires each fault once, in the status and in the fleet view, and nothing else."""
        with self._lock:
            statuses = {g: g.api("status") for g in self._month.site.running}
            shown = {g: warnings(status["problems"]) for g, status in statuses.items()}
            for gateway, problems in shown.items():
                if passing := self._judge(gateway, problems):
                    raise NotYet(f"{gateway} still reports {passing}", PROMISE)
            for fault in self.faults:
                self._assert_in_status(fault, shown)
        row = self.fleet_row()
        self._judge_fleet(row)
        with self._lock:
            self.faults = [fault for fault in self.faults if not fault.is_mended]
            self._disturbed_at, self._has_jumped = None, False
        return statuses, row

    def fleet_row(self):
        centre = self._month.centre.gateways[0]
        done = centre.cli("fleet", "--json", "--bootstrap", host_port(centre.kafka), check=False)
        if not (rows := json.loads(done.stdout or "{}").get("sites")):
            raise NotYet(f"`weir fleet` lists no site: {done.stderr}", PROMISE)
        return rows[0]

    def find(self, key, text):
        if key not in self.findings:
            self.findings[key] = f"{self._month.date}: {text}"
            self._month.note(f"WRONG: {text}")

    def verdict(self):
        if self.findings:
            raise Broken("\n    ".join(["", *self.findings.values()]), PROMISE)

    def _poll(self):
        while True:
            for gateway in self._month.site.running:
                with self._lock, contextlib.suppress(OSError, NotYet):
                    self._judge(gateway, warnings(gateway.api("status")["problems"]))
                time.sleep(POLL_SECONDS / 3)

    def _judge(self, gateway, problems):
        """Notes the false warnings, and returns those that are true only for a moment."""
        passing = []
        for problem in problems:
            label = problem["label"]
            if any(fault.matches(problem) or label in fault.consequences for fault in self.faults):
                continue
            if self._is_measured(label):
                continue
            if label in self._passing_labels():
                passing.append(problem)
            else:
                self.find(label, f"{gateway} warns without a fault: {label}: {problem['summary']}")
        return passing

    def _is_measured(self, label):
        """In a log this small, a few slots of internal topics can cost a sixteenth of a history."""
        return label == "SHORT HISTORY" and has_uneven_history(self._month)

    def _passing_labels(self):
        if not self._disturbed_at:
            return set()
        is_long = time.monotonic() - self._disturbed_at > GRACE_SECONDS
        labels = OF_ANY_DISTURBANCE | (OF_A_LONG_DISTURBANCE if is_long else set())
        return labels | OF_A_JUMP if self._has_jumped else labels

    def _assert_in_status(self, fault, shown):
        counts = {g: sum(map(fault.matches, problems)) for g, problems in shown.items()}
        if max(counts.values()) > 1:
            self.find((fault, "status"), f"{fault} is listed more than once: {shown}")
        if fault.is_mended:
            labels = {problem["label"] for problems in shown.values() for problem in problems}
            others = [other for other in self.faults if not other.is_mended]
            lasting = set(fault.consequences).difference(*(it.consequences for it in others))
            if any(counts.values()) or labels & lasting:
                raise NotYet(f"{fault} is mended, but the gateways report {shown}", PROMISE)
        elif any(counts.values()):
            fault.was_shown = True
        elif fault.was_shown or self._month.visit >= fault.due:
            raise NotYet(f"no gateway reports {fault}: {shown}", PROMISE)

    def _judge_fleet(self, row):
        entries = row["problems"]
        # Without a link, the centre has only the last report.
        is_cut_off = not self._month.link.is_up
        if not is_cut_off and row["reported_ms"] < self._month.visited_at * 1000:
            raise NotYet(f"the site has not reported since the clocks jumped: {row}", PROMISE)
        for fault in self.faults:
            count = sum(map(fault.is_in_fleet, entries))
            if count > 1:
                self.find((fault, "fleet"), f"the fleet view has {fault} {count} times: {entries}")
            # The centre misses a report only once it is overdue.
            is_known = not is_cut_off or "silent" in fault.states and self._month.visit >= fault.due
            if is_known and bool(count) != (fault.was_shown and not fault.is_mended):
                raise NotYet(f"the fleet view and the status differ on {fault}: {entries}", PROMISE)
        for entry in [] if is_cut_off else entries:
            label = entry["message"].partition(":")[0]
            causes = [
                fault
                for fault in self.faults
                if fault.is_in_fleet(entry)
                or label in fault.consequences
                or entry["kind"] in fault.states
            ]
            if any(not fault.is_mended for fault in causes) or self._is_measured(label):
                continue
            if causes or label in self._passing_labels() or self._is_farewell(entry):
                raise NotYet(f"the fleet view still shows {entry}", PROMISE)
            self.find((entry["kind"], label[:15]), f"the fleet view warns without a fault: {entry}")

    def _is_farewell(self, entry):
        return self._disturbed_at and entry["kind"] in ("stopped", "alone")
