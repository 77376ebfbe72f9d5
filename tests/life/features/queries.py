"""Persistent queries read the model's topics and each other, and are edited, paused and dropped.

A query's topic and state are part of the history, so a restore rolls them back with its input.
"""

import json
from collections import defaultdict
from dataclasses import dataclass

from ..model import JOURNAL
from ..registry import Event, Moment, action, checker, feature, hook, trouble
from ..waiting import Broken, NotYet, eventually
from . import access
from .log import assert_in_order
from .trouble import Trouble

feature("queries", 0.3)

PROMISE = "ResultsExactlyOnce"
COPIES = ["q-a", "q-b", "q-c"]
# Counts the records of each partition of the journal, so it has state.
COUNTS = "q-counts"
# The second copies the results of the first, which copies the journal.
FIRST, SECOND = "q-first", "q-second"
COLUMNS = ["SPLIT_PART(value, ' ', 1) AS serial", "ROWPARTITION AS p", "ROWOFFSET AS o"]
# Reads a closed topic for a user whose permissions change at random.
GUARDED, GUARDED_OWNER, GUARDED_INPUT = "q-vault", "ann", "vault-a"


@dataclass
class Query:
    input: str
    is_paused: bool = False


@hook(Event.CONFIGURE, needs="queries")
def prepare_queries(life):
    life.history.queries = {}


@hook(Event.READY, needs="queries")
def create_first_queries(life):
    select = "SELECT ROWPARTITION AS p, COUNT(*) AS n"
    sql(life, f"CREATE TABLE `{COUNTS}` AS {select} FROM `{JOURNAL}` GROUP BY ROWPARTITION")
    life.history.queries[COUNTS] = Query(JOURNAL)
    create_query(life, COPIES[0], JOURNAL)
    create_query(life, COPIES[1])
    create_query(life, FIRST, JOURNAL)
    sql(life, f"CREATE STREAM `{SECOND}` AS SELECT * FROM `{FIRST}`")
    life.history.queries[SECOND] = Query(JOURNAL)


@hook(Event.READY, needs="queries users")
def create_guarded_query(life):
    access.administer(life, "acl", "add", "*", "all", "--topic", GUARDED, "--prefix")
    sql(life, f"CREATE STREAM `{GUARDED}` AS SELECT ROWOFFSET AS o FROM `{GUARDED_INPUT}`")
    sql(life, f"ALTER QUERY `{GUARDED}` OWNER TO {GUARDED_OWNER}")


@action(2, needs="queries")
def create_query(life, name=None, topic=None):
    name = name or life.random.choice(COPIES)
    if name in life.history.queries:
        sql(life, f"DROP STREAM `{name}` DELETE TOPIC")
    topic = topic or life.random.choice(sorted(life.history.topics))
    sql(life, f"CREATE STREAM `{name}` AS SELECT {', '.join(COLUMNS)} FROM `{topic}`")
    life.history.queries[name] = Query(topic)


@action(3, needs="queries")
def edit_query(life):
    """Adds, removes and reorders columns, which moves the others in the query's state."""
    name, query = life.random.choice(sorted(life.history.queries.items()))
    if query.input not in life.history.topics:
        return
    kind, columns, extra, rest = "STREAM", COLUMNS, "ROWTIME AS t", f"`{query.input}`"
    if name == COUNTS:
        kind, columns, extra = "TABLE", ["ROWPARTITION AS p", "COUNT(*) AS n"], "MAX(ROWOFFSET)"
        rest += " GROUP BY ROWPARTITION"
    elif name == SECOND:
        columns, rest = ["serial", "p", "o"], f"`{FIRST}`"
    for _ in range(life.random.randint(1, 2)):
        chosen = columns + [extra] * life.random.randint(0, 1)
        life.random.shuffle(chosen)
        sql(life, f"CREATE OR REPLACE {kind} `{name}` AS SELECT {', '.join(chosen)} FROM {rest}")


@action(0.5, needs="queries")
def drop_query(life):
    name = life.random.choice(COPIES[1:])
    sql(life, f"DROP STREAM IF EXISTS `{name}` DELETE TOPIC")
    life.history.queries.pop(name, None)


@action(2, needs="queries")
def pause_or_resume_query(life):
    name, query = life.random.choice(sorted(life.history.queries.items()))
    query.is_paused = not query.is_paused
    sql(life, f"{'PAUSE' if query.is_paused else 'RESUME'} `{name}`")


@hook(Event.BACKING_UP, needs="queries site")
@action(2, needs="queries")
def wait_for_queries(life):
    """The backups of a site are taken one after another, so a commit must not fall between them."""
    life.note("wait for the queries")
    life.check()
    eventually(lambda: queries_have_caught_up(life), PROMISE)


@hook(Event.WIND_DOWN, needs="queries")
def resume_queries(life):
    sql(life, "RESUME ALL")
    for query in life.history.queries.values():
        query.is_paused = False


def sql(life, statement):
    life.note(statement)
    life.some_gateway().cli("sql", statement, login=life.site.admin)


def results(life, name):
    """Returns the committed results of each partition of a query's topic."""
    partitions = life.kafka.metadata([name]).topics[0].partitions
    if not partitions:
        raise NotYet(f"the topic {name} is missing")
    served = [life.kafka.read(name, number).records for number in range(len(partitions))]
    return [[json.loads(r.value) for r in records if r.committed] for records in served]


def copied(life, name):
    """Returns the records that a query has copied, after checking that each is there by right."""
    found, history = set(), life.history
    for rows in results(life, name):
        by_input_partition = defaultdict(list)
        for row in rows:
            record = life.ledger.records[int(row["serial"][1:])]
            if record in life.ledger.lost or not history.is_committed(record):
                raise Broken(f"{name} has {record}, which is not committed in this history")
            copy = record, (row["p"], row["o"]) if record.may_repeat else None
            if copy in found:
                raise Broken(f"{name} has {record} twice")
            found.add(copy)
            by_input_partition[row["p"]] += [record] * record.is_ordered
        for records in by_input_partition.values():
            assert_in_order(name, records)
    return {record for record, _ in found}


def counted(life):
    """Returns the count of each partition of the journal, after checking that it only rises."""
    counts = defaultdict(int)
    for row in (row for rows in results(life, COUNTS) for row in rows):
        if row["n"] <= counts[row["p"]]:
            raise Broken(f"{COUNTS} has gone back from {counts[row['p']]} to {row}")
        counts[row["p"]] = row["n"]
    return counts


def required(life, topic, partition):
    """Lists the records that a query cannot have missed, because nothing has deleted them."""
    ledger = life.ledger
    return [
        record
        for _, record in life.history.retained(partition)
        if record.value is not None
        if not ledger.may_be_deleted(topic, record) and not ledger.may_be_compacted(topic, record)
    ]


@checker(PROMISE, needs="queries")
def results_are_committed_once_and_in_order(life):
    for name in life.history.queries.keys() - {COUNTS}:
        copied(life, name)
    counts = counted(life)
    for partition in life.history.topics[JOURNAL].partitions:
        # A write that failed may have been stored, and deleted before a survey saw it.
        unplaced = [r for r in life.history.unplaced.values() if r.topic == JOURNAL]
        most = sum(map(life.history.is_committed, [*partition.log.values(), *unplaced]))
        if counts[partition.number] > most:
            raise Broken(f"{COUNTS} counts {counts[partition.number]} of {most} records")


@checker(PROMISE, Moment.END, needs="queries")
def queries_have_caught_up(life):
    assert_states(life)
    for name, query in life.history.queries.items():
        topic = life.history.topics.get(query.input)
        if query.is_paused or not topic or (name == SECOND and life.history.queries[FIRST].is_paused):
            continue
        found = counted(life) if name == COUNTS else copied(life, name)
        for partition in topic.partitions:
            records = required(life, topic, partition)
            if name != COUNTS:
                if missing := [record for record in records if record not in found]:
                    raise NotYet(f"{name} lacks {missing} of {topic.name}-{partition.number}")
            elif found[partition.number] < len(records):
                raise NotYet(f"{name} counts only {found[partition.number]} of {len(records)} records")


@trouble(needs="queries")
def queries_cannot_run(life):
    for name, state in expected_states(life).items():
        if state in ("waiting", "denied"):
            yield Trouble(f"QUERY {state.upper()}", name)


def expected_states(life):
    history = life.history
    expected = {
        name: "paused" if query.is_paused else "running" if query.input in history.topics else "waiting"
        for name, query in history.queries.items()
    }
    if "users" in life.features:
        may_read = history.decisions[GUARDED_OWNER, "read", f"topic={GUARDED_INPUT}"]
        expected[GUARDED] = "running" if may_read and GUARDED_OWNER in history.passwords else "denied"
    return expected


def assert_states(life):
    """Exactly one gateway runs each query, and reports the state that the model expects."""
    expected = expected_states(life)
    statuses = [s for gateway in life.site.running for s in gateway.api("queries") if s["runs_here"]]
    # The feature "alarms" has queries of its own.
    statuses = [s for s in statuses if s["name"].startswith("q-")]
    if sorted((s["name"], s["state"]) for s in statuses) != sorted(expected.items()):
        found = [(s["name"], s["state"], s["error"]) for s in statuses]
        raise NotYet(f"the states of the queries are {found}, not {expected}")
