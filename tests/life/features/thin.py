"""The mirror replaces backlogs of a topic with the rows of a windowed table.

The topic is outside the model. Each burst of readings has its own key, and the table counts them.
"""

import json
from collections import Counter
from types import SimpleNamespace

from ..clients.producers import WireProducer
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually
from . import mirror
from .topics import create_on_gateways

feature("thin", 0.5)

WELLS = SimpleNamespace(name="wells", uid="wells")
TABLE = "well_counts"
BURSTS, READINGS, PADDING = 4, 10, 200


@hook(Event.CONFIGURE, needs="mirror thin")
def configure_thinning(life):
    # A live-first route cannot thin. The feature "queries" expects to know all queries, and only it
    # keeps their commits from falling between the backups of a site's gateways.
    if {"live-first", "queries"} & life.features or {"site", "backup"} <= life.features:
        life.features.discard("thin")
        return
    life.route["topics"].append(WELLS.name)
    life.route |= {"thin": TABLE, "thin_after": "1KiB"}
    # The key of each acknowledged reading, by its offset.
    life.history.wells = {}


@hook(Event.SET_UP, needs="mirror thin")
def create_table(life):
    create_on_gateways(life, WELLS.name, 1)
    statement = (
        f"CREATE TABLE {TABLE} WITH (CLOCK='RECORDS') AS SELECT key, COUNT(*) AS n FROM wells "
        "WINDOW TUMBLING (SIZE 1 MILLISECONDS, GRACE PERIOD 0 SECONDS) GROUP BY key EMIT FINAL"
    )
    life.some_gateway().cli("sql", statement, login=life.site.admin)


@action(3, needs="mirror thin")
def build_backlog_to_thin(life):
    life.note("cut the link, and write readings that can be thinned")
    life.link.cut()
    producer, keys = WireProducer(life), []
    for _ in range(BURSTS):
        keys.append(f"well-{life.ledger.next_number()}".encode())
        values = [life.random.randbytes(PADDING).hex() for _ in range(READINGS)]
        readings = [
            SimpleNamespace(key=keys[-1], value=f'"{v}"'.encode(), headers=[]) for v in values
        ]
        life.history.wells |= dict.fromkeys(producer.send(WELLS, 0, readings), keys[-1])
    if life.chance(0.7):
        life.note("wait for the first rows")
        eventually(lambda: assert_query_has_caught_up(life), mirror.PROMISE)
        mirror.repair_link(life)
        if life.chance(0.5):
            life.link.cut_after(life.random.randrange(8000))


def assert_query_has_caught_up(life):
    statuses = [s for gateway in life.site.running for s in gateway.api("queries")]
    statuses = [s for s in statuses if s["name"] == TABLE]
    if not any(s["runs_here"] and s["state"] == "running" and s.get("lag") == 0 for s in statuses):
        raise NotYet(f"the table has not caught up: {statuses}")


@checker(mirror.PROMISE, Moment.END, needs="mirror thin")
def each_reading_is_at_the_centre_or_in_a_row(life):
    # The markers are read first, because their rows must have been there before them.
    stored = read_centre(life, WELLS.name)
    rows = [(row.key, json.loads(row.value)) for row in read_centre(life, TABLE)]
    rows = [(key, row) for key, row in rows if key != mirror.GAP]
    markers = [json.loads(record.value) for record in stored if record.key == mirror.GAP]
    readings = [record for record in stored if record.key != mirror.GAP]
    assert_once("reading", [reading.value for reading in readings])
    # After a restore, the query closes windows again, and offsets are used again.
    if not life.restores:
        assert_once("row", [(key, row["WINDOWSTART"]) for key, row in rows])
        skipped = [at for marker in markers for at in range(marker["from"], marker["to"])]
        sent = [int(dict(reading.headers)["weir.offset"]) for reading in readings]
        assert_once("offset", skipped + sent)
    arrived, counted = Counter(reading.key for reading in readings), Counter()
    for key, row in rows:
        counted[key] += row["n"]
    for key in dict.fromkeys(life.history.wells.values()):
        offsets = [at for at, its in life.history.wells.items() if its == key]
        around = [m for m in markers if any(m["from"] <= at < m["to"] for at in offsets)]
        is_thinned = any("table" in marker for marker in around)
        is_lost = life.has_filled_log and any("table" not in marker for marker in around)
        if arrived[key] < READINGS and not is_lost:
            if not is_thinned or arrived[key] + counted[key] < READINGS:
                found = f"{arrived[key]} readings, {counted[key]} in rows and the markers {around}"
                raise NotYet(f"the centre has {found} for {key}")
    life.note(f"{sum('table' in marker for marker in markers)} backlogs were thinned")


def assert_once(what, found):
    for item, count in Counter(found).items():
        if count > 1:
            raise Broken(f"the {what} {item} is at the centre {count} times", mirror.PROMISE)


def read_centre(life, topic):
    if not (target := life.centre.metadata([life.prefix + topic]).topics[0]).partitions:
        raise NotYet(f"the mirror has not created {topic} at the centre")
    return mirror.read_target(life, target).get(0, [])
