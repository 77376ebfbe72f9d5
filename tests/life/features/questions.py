"""The centre asks the site about a topic that is not mirrored, and pulls it, while faults happen.

The topic is outside the model. Each action writes the readings of a new sensor and asks about them.
"""

import json
import time
from types import SimpleNamespace

from ..clients.producers import WireProducer
from ..gateways import host_port
from ..registry import Event, Moment, action, checker, hook
from ..waiting import Broken, NotYet, eventually
from . import mirror, rollouts
from .faults import recover
from .topics import create_on_gateways

NEEDS = rollouts.NEEDS
PROMISE = mirror.PROMISE
DETAIL = SimpleNamespace(name=rollouts.READABLE, uid=rollouts.READABLE)
BATCHES, READINGS = 3, 20


@hook(Event.SET_UP, needs=NEEDS)
def create_the_topic_of_details(life):
    # The values that each pull has copied, by its topic at the centre and its serial.
    life.pulls = {}
    if life.fleet_settings:
        create_on_gateways(life, DETAIL.name, 2)


@action(1.5, needs=NEEDS)
def ask_from_the_centre(life):
    if not (life.fleet_settings and life.names):
        return
    mirror.wait_for_mirror(life)
    sensor, values = write_readings(life)
    life.note(f"ask for the readings of {sensor}, and for the logs")
    eventually(lambda: rollouts.reported_orders(life), PROMISE)
    select = f"SELECT value FROM {DETAIL.name} WHERE key = '{sensor}'"
    pull = "pull", "--topic", DETAIL.name, "--since", "1d", "--sensor", sensor
    serials = [ask(life, *words) for words in [pull, ("sql", select), ("run", "logs")]]
    if life.chance(0.5):
        life.link.cut_after(life.random.randrange(12_000))
        time.sleep(life.random.random() * 3)
    if life.chance(0.5):
        rollouts.kill_soon(life)
        life.start(life.site.gateways)
    mirror.repair_link(life)
    recover(life)
    _, rows, logs = (eventually(lambda it=it: answers(life, it), PROMISE) for it in serials)
    if sorted(json.loads(line)["value"] for line in rows.splitlines()) != sorted(values):
        raise Broken(f"the site answers {rows:.500}", PROMISE)
    if not any(it.get("answer") for it in json.loads(logs)["sites"]):
        raise Broken(f"no gateway has sent its log: {logs:.500}", PROMISE)
    life.pulls[f"{life.names[-1]}.{DETAIL.name}.pulled", serials[0]] = values
    eventually(lambda: each_pull_has_copied_its_records_once(life), PROMISE)


@checker(PROMISE, Moment.END, needs=NEEDS)
def each_pull_has_copied_its_records_once(life):
    """A restore or a new card meets the same pull again."""
    for (topic, serial), values in life.pulls.items():
        label, records = ("weir.pull", b"%d" % serial), life.centre.read(topic, 0).records
        found = [json.loads(it.value) for it in records if it.committed and label in it.headers]
        if sorted(found) != sorted(values):
            kind = NotYet if len(found) < len(values) else Broken
            raise kind(f"pull {serial} has copied {len(found)} of {len(values)} records")


def write_readings(life):
    producer, sensor, values = WireProducer(life), f"probe-{life.ledger.next_number()}", []
    for batch in range(BATCHES):
        texts = ["x" + life.random.randbytes(40).hex() for _ in range(READINGS)]
        readings = [
            SimpleNamespace(key=sensor.encode(), value=json.dumps(text).encode(), headers=[])
            for text in texts
        ]
        producer.send(DETAIL, batch % 2, readings)
        values += texts
    return sensor, values


def ask(life, *words):
    options = "--key", life.directory / "operator", "--site", life.names[-1], "--no-wait"
    return json.loads(rollouts.weir_fleet(life, *words, *options))["serial"]


def answers(life, serial):
    """A gateway that was down when the site answered has sent no log."""
    words = "fleet", "results", serial, "--json", "--bootstrap", host_port(life.centre_address)
    done = life.site.gateways[0].cli(*words, check=False)
    if "later" in done.stderr or not done.stdout and "no complete answer" not in done.stderr:
        raise NotYet(f"question {serial} has no answer: {done.stderr}")
    if done.returncode and "the gateway is offline" not in done.stderr:
        raise Broken(f"question {serial} has failed: {done.stderr}", PROMISE)
    return done.stdout
