"""The checkers that compare every partition and every group with the model."""

import time

from ..registry import Moment, checker
from ..waiting import Broken, NotYet


@checker("OrderKept")
def records_are_stored_once_and_in_order(life):
    for view in life.survey:
        offsets = [stored.offset for stored in view.served.records]
        if offsets != sorted(set(offsets)):
            raise Broken(f"{view} is served out of order: {offsets}")
        for offset, record in view.records.items():
            if offset not in view.partition.log:
                raise Broken(
                    f"{view} has {record} at {offset}: a duplicate, or from a lost history"
                )
        records = [r for r in dict.fromkeys(view.records.values()) if r.acked and not r.may_repeat]
        assert_in_order(view, [r for r in records if r.is_ordered])
        for key in {r.key for r in records if r.may_be_overtaken}:
            assert_in_order(view, [r for r in records if r.key == key])


def assert_in_order(view, records):
    for earlier, later in zip(records, records[1:]):
        if earlier.serial > later.serial:
            raise Broken(f"{view} has {earlier} before {later}")


@checker("AckedIsDurable")
def acknowledged_records_are_there(life):
    for view in life.survey:
        if view.served.end <= max(view.partition.log, default=-1):
            raise NotYet(f"{view} ends at {view.served.end}, before {max(view.partition.log)}")
        for offset, record in view.partition.log.items():
            if offset in view.records or offset < view.partition.start or view.topic.compacted:
                continue
            if offset >= view.served.start or not may_have_expired(life, view.topic, record):
                raise Broken(
                    f"{view}, which starts at {view.served.start}, lost {record} ({offset})"
                )
    for record in life.history.unplaced.values():
        topic = life.history.topics.get(record.topic)
        if record.acked and topic and topic.keeps_everything:
            raise NotYet(f"{record} was acknowledged, but is not in {record.topic}")


def may_have_expired(life, topic, record):
    if topic.retention_ms is None:
        return False
    # Records expire early when the log is full.
    return life.has_filled_log or time.monotonic() - record.sent_at >= topic.retention_ms / 1000


@checker("CommittedStays")
def consumers_see_exactly_what_is_committed(life):
    for view in life.survey:
        if view.served.start < view.partition.start:
            raise NotYet(f"{view} starts at {view.served.start}, not at {view.partition.start}")
        readable = dict(life.history.readable(view.partition))
        for stored in view.served.records:
            record, expected = view.records[stored.offset], view.partition.log[stored.offset]
            where = f"{record} at offset {stored.offset} of {view}"
            if record is not expected or stored.key != record.key:
                raise Broken(f"{where}, with key {stored.key}, has replaced {expected}")
            if stored.committed and not life.history.is_committed(record):
                state = life.history.transactions.get(record.transaction, "aborted")
                raise Broken(f"{where} is served as committed, but its transaction is {state}")
            if not stored.committed and stored.offset in readable:
                raise NotYet(f"{where} is committed, but read_committed does not show it")


@checker("CommittedStays")
def groups_keep_their_offsets(life):
    for group in sorted(life.groups):
        expected = {key: offset for key, offset in life.history.offsets.items() if key[0] == group}
        if (found := life.kafka.committed_offsets(group)) != expected:
            raise NotYet(f"the committed offsets are {found}, not {expected}")


@checker("CompactionKeepsLatest")
def the_latest_record_of_each_key_remains(life):
    for view in life.survey:
        if not view.topic.compacted:
            continue
        # Later records are not readable yet, or not known to the model, and replace nothing.
        latest = {r.key: (offset, r) for offset, r in life.history.retained(view.partition)}
        served_keys = {stored.key for stored in view.served.records if stored.committed}
        for key, (offset, record) in latest.items():
            if offset in view.records:
                continue
            if record.value is not None:
                raise Broken(f"{view} lost {record} at {offset}, the latest record of {key}")
            # The survey may have read the older value just before both were removed.
            if key in served_keys:
                raise NotYet(f"{view} lost the tombstone of {key} at {offset}, but not its value")


@checker("AlwaysStarts", Moment.STOPPED)
def logs_are_intact(life):
    for gateway in life.site.gateways:
        gateway.cli("log", "check", gateway.data)
        if "panicked" in gateway.log.read_text(errors="replace"):
            raise Broken(f"a thread of {gateway} has panicked: see {gateway.log}")
