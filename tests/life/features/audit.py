"""`weir mirror verify` agrees with the model, and `weir mirror offsets` moves groups exactly."""

import json

from ..model import JOURNAL
from ..registry import Moment, action, checker
from ..waiting import Broken, NotYet, eventually
from . import mirror, thin


@checker(mirror.PROMISE, Moment.END, needs="mirror")
def verify_agrees(life):
    done = run(life, "verify", "--json")
    if not done.stdout:
        raise NotYet(f"`weir mirror verify` failed: {done.stderr}")
    reports = {(r["topic"], r["partition"]): r for r in json.loads(done.stdout)["partitions"]}
    # The centre may rightly have these topics' records twice.
    revived = {record.topic for record in life.ledger.revived}
    for (topic, _), report in reports.items():
        if not report["difference"] or topic in revived:
            continue
        if is_due_to_earlier_compaction(life, report):
            continue
        # After a restore, the query closes its windows again and writes the same rows.
        is_repeated = topic == thin.TABLE and report["difference"]["kind"] == "duplicated"
        if not (is_repeated and life.restores):
            raise Broken(f"`weir mirror verify` disagrees: {report}")
    # The command does not follow a site back to the partitions that it had before a renaming.
    if mirror.is_shared(life) and "named-late" in life.features:
        return
    for partition in life.history.topics[JOURNAL].partitions:
        # A restore may bring back records that were deleted before the mirror had sent them.
        count = sum(it not in life.ledger.deleted for _, it in life.history.retained(partition))
        report = reports.get((JOURNAL, partition.number), {"verified": 0})
        if report["verified"] < count:
            raise NotYet(f"`weir mirror verify` has not compared {count} records: {report}")


def is_due_to_earlier_compaction(life, report):
    """Weir can only suggest this cause, but the model knows whether the record was superseded."""
    topic, difference = life.history.topics.get(report["topic"]), report["difference"]
    is_suggested = any("used to be compacted" in note for note in report["notes"])
    if not (topic and is_suggested and difference["kind"] == "missing"):
        return False
    record = topic.partitions[report["partition"]].log.get(difference["offset"])
    return bool(record) and mirror.may_be_compacted_before_sending(life, topic, record)


@action(1.5, needs="mirror")
def move_group(life):
    """A group that has read part of the journal moves to the centre, and then back."""
    # A group's offset in a shared partition would also apply to other sites.
    if mirror.is_shared(life):
        return
    mirror.wait_for_mirror(life)
    group = f"mover-{life.ledger.next_number()}"
    partition = life.random.choice(life.history.topics[JOURNAL].partitions)
    if not (retained := [offset for offset, _ in life.history.retained(partition)]):
        return
    offset = life.random.choice([*retained, retained[-1] + 1])
    life.note(f"move {group} from offset {offset} of {JOURNAL}-{partition.number} and back")
    life.kafka.commit_offset(group, JOURNAL, partition.number, offset)
    move(life, group)
    assert_same_place(life, group, partition, offset)
    life.kafka.commit_offset(group, JOURNAL, partition.number, 0)
    move(life, group, "--to", "gateway")
    returned = life.kafka.committed_offsets(group)[group, JOURNAL, partition.number]
    if [at for at in retained if at >= returned] != [at for at in retained if at >= offset]:
        raise Broken(f"{group} left at offset {offset} and returned at {returned}", mirror.PROMISE)


def move(life, group, *arguments):
    def attempt():
        if (done := run(life, "offsets", "--group", group, *arguments)).returncode:
            raise NotYet(f"`weir mirror offsets` failed: {done.stderr}")

    eventually(attempt, mirror.PROMISE)


def assert_same_place(life, group, partition, offset):
    """At the centre, the group must read exactly the records that it had not read before."""
    positions = life.centre.committed_offsets(group)
    lanes = mirror.read_centre(life)[f"{JOURNAL}-{partition.number}"]
    unread = set()
    for lane, suffix in zip(lanes, ["", mirror.BACKFILL]):
        position = positions.get((group, life.prefix + JOURNAL + suffix, partition.number), 0)
        unread |= {record for at, record in lane.records.items() if at >= position}
    for at, record in life.history.retained(partition):
        if (at >= offset) != (record in unread):
            verb = "skip" if at >= offset else "repeat"
            message = f"{group} was at {offset}; at {positions} it would {verb} {record} ({at})"
            raise Broken(message, mirror.PROMISE)


def run(life, verb, *arguments):
    """Any gateway of a site takes these commands, not only the one that runs the route."""
    words = "mirror", verb, life.route["name"], *arguments
    return life.some_gateway().cli(*words, login=life.site.admin, check=False)
