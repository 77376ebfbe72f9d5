"""The gateways report all trouble that the model knows of, and no other.

A feature adds its failures in one of two ways. A function with `@trouble` yields those that the
model shows at present. `record_loss` enters a past loss, which must then be reported until the
action `acknowledge_losses`, across restarts. Any other problem is a false alarm, unless a
`@trouble` function yields it as `possible`.
"""

import html
import json
from dataclasses import dataclass

from ..registry import Event, Moment, action, checker, feature, hook, trouble
from ..waiting import Broken, NotYet, eventually

feature("trouble", 1)

PROMISE = "TroubleIsReported"
SECONDS_MAX = 60
# The console lists this many problems.
CONSOLE_PROBLEMS_MAX = 8
METRIC_LABELS = ["label", "severity", "kind", "name"]
# A file that the test puts into a data directory. A restored or replaced card lacks it.
CARD_MARK = "life-card"
LOSSES_BY_FEATURE = {
    "subscribers": ["SLOW SUBSCRIBER"],
    "short-queues": ["QUEUE LOSS"],
    "users": ["MQTT DENIED"],
    "devices": ["DIVERTED"],
    "encoding": ["DEAD LETTERS"],
    "down": ["MIRROR EXPIRED"],
    "bridge": ["SOURCE LOSS"],
    "sinks": ["SINK REJECTED"],
    "thin": ["QUERY LATE"],
    "fleet": ["SENSORS SILENT"],
    # A gateway that has been removed serves alone without replicas until it is switched off.
    "resizing": ["ALARMS LIMITED"],
}


@dataclass(frozen=True)
class Trouble:
    label: str
    # The name of the part; None stands for any.
    name: str | None = None
    # Trouble that is not certain may be reported, but need not be.
    is_certain: bool = True

    def matches(self, problem):
        # Fleet reports have no names.
        name = problem.get("name", self.name)
        return problem["label"] == self.label and self.name in (None, name)


def possible(*labels):
    return [Trouble(label, is_certain=False) for label in labels]


@hook(Event.CONFIGURE)
def prepare_losses(life):
    # The unacknowledged losses that each gateway has reported.
    life.losses = {gateway: set() for gateway in life.site.gateways}
    # A function that returns the latest fleet report, if the site sends them often enough.
    life.read_report = lambda: None
    life.has_replaced_card = False
    life.has_deleted_at_centre = False


@trouble()
def the_machine_has_its_own_trouble(life):
    """It may lack a time server, and a life writes faster than a card should."""
    yield from possible("CARD WEAR", "CARD LIFE")
    if not all(gateway.api("status")["clock_trusted"] for gateway in life.site.running):
        yield from possible("CLOCK")


@trouble()
def records_may_have_been_lost(life):
    """The other checkers decide which records. A loss without any of its causes is invented."""
    # Retention, DeleteRecords and deleted topics can overtake any reader in any life.
    yield from possible("MIRROR GAPS", "SINK MISSED", "QUERY MISSED", "DOWNLINK LOSS")
    for cause, labels in LOSSES_BY_FEATURE.items():
        if cause in life.features:
            yield from possible(*labels)
    if life.restores or life.has_replaced_card:
        yield from possible("QUEUE LOSS")
    if life.has_deleted_at_centre:
        yield from possible("MIRROR RESENT")


@trouble()
def a_downlink_may_lack_its_topics(life):
    """Topics come and go, and the warning follows them with a delay."""
    for downlink in life.site.config.get("mqtt.downlink", []):
        yield Trouble("DOWNLINK NO TOPIC", downlink["topic"], is_certain=False)


def record_loss(life, label, name=""):
    """Requires that some gateway reports a loss that has just happened, and remembers which."""
    if "trouble" not in life.features:
        return
    loss = Trouble(label, name)
    gateway = within_a_minute(lambda: assert_shown(life.site.running, loss))

    def assert_saved():
        file = gateway.data / "losses.json"
        entries = json.loads(file.read_text())["losses"] if file.exists() else []
        if not any(loss.matches(entry) and entry["unacknowledged"] for entry in entries):
            raise NotYet(f"{gateway} does not save {loss}")

    within_a_minute(assert_saved)
    known_losses(life, gateway).add(loss)
    (gateway.data / CARD_MARK).touch()


def known_losses(life, gateway):
    if not (gateway.data / CARD_MARK).exists():
        life.losses[gateway].clear()
    return life.losses[gateway]


@checker(PROMISE, needs="trouble")
def losses_are_reported_until_they_are_acknowledged(life):
    for gateway in life.site.running:
        for loss in known_losses(life, gateway):
            assert_shown([gateway], loss)


@action(1.5, needs="trouble")
def look_for_trouble(life, *more):
    """Requires that the model's present trouble is reported, and any `more` of the caller."""
    if "trouble" not in life.features:
        return
    life.note("look for trouble")
    for expected in [*more, *life.troubles()]:
        if expected.is_certain:
            within_a_minute(lambda expected=expected: assert_shown(life.site.running, expected))


@action(1, needs="trouble")
def acknowledge_losses(life):
    life.note("acknowledge all losses")
    for gateway in life.site.running:
        acknowledge(life, gateway)


def acknowledge(life, gateway):
    code, body = gateway.request("/api/v1/problems/acknowledge", life.site.admin, form={})
    if code != 200 or not json.loads(body)["saved"]:
        raise Broken(f"{gateway} answers an acknowledgement with {code}: {body:.300}", PROMISE)
    # It serves the whole site.
    for losses in life.losses.values():
        losses.clear()
    troubles = life.troubles()
    for problem in json.loads(body)["acknowledged"]:
        if not any(known.matches(problem) for known in troubles):
            message = f"the model knows of no such loss, but {gateway} has reported {problem}"
            raise Broken(message, PROMISE)


@checker(PROMISE, Moment.QUIET, needs="trouble")
def exactly_the_known_trouble_is_reported(life):
    troubles = life.troubles()
    for gateway in life.site.running:
        for loss in known_losses(life, gateway):
            assert_in_fleet(life, loss)
    for expected in troubles:
        if expected.is_certain:
            assert_shown(life.site.running, expected)
            assert_in_fleet(life, expected)
    remaining = set()
    for gateway in life.site.running:
        if any(problem["acknowledgeable"] for problem in gateway.api("status")["problems"]):
            acknowledge(life, gateway)
        problems = views(life.site, gateway)[0]
        if lasting := [problem for problem in problems if problem["acknowledgeable"]]:
            raise NotYet(f"{gateway} still reports {lasting} after an acknowledgement")
        assert_no_other_trouble(gateway, problems, troubles)
        remaining |= {problem["label"] for problem in problems}
    if report := life.read_report():
        shown = [t for t in troubles if t.is_certain or t.label in remaining]
        assert_no_other_trouble("the fleet", warnings(report.get("problems", [])), shown)


def within_a_minute(attempt):
    return eventually(attempt, PROMISE, SECONDS_MAX)


def warnings(problems):
    return [problem for problem in problems if problem["severity"] != "notice"]


def views(site, gateway):
    """Returns a gateway's problems and its console, once they and the metrics agree."""
    problems = warnings(gateway.api("status")["problems"])
    console = html.unescape(gateway.request("/", site.admin)[1])
    metrics = gateway.request("/metrics", site.admin)[1].splitlines()
    is_healthy = "All is well." in console or "The gateway is healthy, but" in console
    verdicts = {not problems, is_healthy, "weir_healthy 1" in metrics}
    if len(verdicts) > 1:
        raise NotYet(f"the console or the metrics of {gateway} disagree with {problems}")
    for problem in problems:
        labels = ",".join(f'{key}="{problem[key]}"' for key in METRIC_LABELS)
        if not any(line.startswith(f"weir_problem{{{labels}}} ") for line in metrics):
            raise NotYet(f"the metrics of {gateway} lack {problem}")
    return problems, console


def assert_shown(gateways, expected):
    """Returns a gateway that shows the trouble in its status, its console and its metrics."""
    for gateway in gateways:
        problems, console = views(gateway.site, gateway)
        for place, problem in enumerate(problems):
            # A summary may hold a duration, but its advice does not change.
            is_in_console = place >= CONSOLE_PROBLEMS_MAX or problem["advice"] in console
            if expected.matches(problem) and is_in_console:
                return gateway
    raise NotYet(f"the model knows of {expected}, but {gateways} do not report it")


def assert_in_fleet(life, expected):
    report = life.read_report()
    if not report or report.get("problems_omitted"):
        return
    if not any(map(expected.matches, warnings(report.get("problems", [])))):
        raise NotYet(f"the model knows of {expected}, but the fleet shows {report}")


def assert_no_other_trouble(where, problems, troubles):
    for problem in problems:
        if not any(known.matches(problem) for known in troubles):
            raise NotYet(f"the model knows of no such trouble, but {where} reports {problem}")
