"""The life starts from gateways that have run for a year, and must not cost them their history."""

import random

from .. import aging
from ..aging import LARGE, METER, PROMISE
from ..registry import Event, Moment, action, checker, feature, hook, trouble
from ..waiting import Broken, NotYet
from .small_log import MIB
from .trouble import possible

# Half of all seeds enable it: see `Life._draw_features`.
feature("aged", 0)

# Space is freed a slot at a time, and each kind of topic that a life adds opens a slot of its own.
SLACK_BYTES = 6 * MIB
# A record may also be queued, retained or copied by a query, and its commits are padded.
COPIES_PER_RECORD, OVERHEAD_BYTES_PER_RECORD = 3, 4096
TREND_READING_BYTES = 600
# A full log takes from its largest topic, so the few that a life fills leave at least this share.
SHARE_MIN = 1 / 8
# A warning needs a cause: other topics take a sixteenth of the history, or replicas differ by that.
NOTICEABLE_BYTES, NOTICEABLE_SHARE = 2 * MIB, 1 / 16
# The batches of the large topic that are compared at the end. Other checks compare two.
LAST_SAMPLES = 40
# A chart covers about two days of the large topic.
CHART_READINGS = 500


@hook(Event.CONFIGURE)
def begin_with_even_histories(life):
    life.has_uneven_history = False


@hook(Event.CONFIGURE, needs="aged")
def install_aged_data(life):
    # A centre that several lives share would take their gateways for the same site.
    life.aged = aging.install(life.site, life.addresses, is_shared=not life.options.centre)
    life.history.old_ends = {series.topic: series.count for series in (LARGE, METER)}
    life.sampler = random.Random(f"{life.seed}/samples")
    life.note(f"the gateways have the readings of {LARGE.topic} from {life.aged.start} on")


@action(3, needs="aged")
def keep_wrapping(life):
    """The sensors carry on. Their readings replace as many old ones, which is no trouble."""
    life.note(f"write {aging.PORTION} readings to {LARGE.topic}")
    end = life.history.old_ends[LARGE.topic]
    offsets = range(end, end + aging.PORTION)
    aging.produce(aging.new_producer(life.site), LARGE, offsets, life.aged.began_at)
    life.history.old_ends[LARGE.topic] = offsets.stop


@trouble(needs="aged")
def history_may_give_way(life):
    if written_bytes(life) > NOTICEABLE_BYTES:
        yield from possible("HISTORY SHRINKING")


@trouble()
def full_logs_may_keep_different_histories(life):
    # Only a log that was filled on purpose evicts the messages that wait for MQTT clients.
    queues = ["__mqtt_delivery"] if life.has_filled_log else []
    if ("aged" in life.features or life.has_filled_log) and has_uneven_history(life, queues):
        yield from possible("SHORT HISTORY")


@checker(PROMISE, needs="aged")
def old_readings_give_way_only_to_new_records(life):
    had = LARGE.count - life.aged.start
    written = written_bytes(life)
    kept_min = max(had - (SLACK_BYTES + written) / life.aged.bytes_per_reading, had * SHARE_MIN)
    found = list(extents(life, LARGE))
    counts = [end - start for _, start, end in found]
    life.has_uneven_history |= max(counts) - min(counts) > max(counts) * NOTICEABLE_SHARE
    for where, start, end in found:
        if end - start < kept_min:
            raise NotYet(
                f"{where} has {end - start} of the {had} readings that {LARGE.topic} had, although "
                f"the life has written only about {written / MIB:.1f} MiB"
            )


@checker(PROMISE, needs="aged")
def the_slow_meter_loses_nothing(life):
    for where, start, _ in extents(life, METER):
        if start:
            raise NotYet(f"{where} has lost the first {start} readings of {METER.topic}")


@checker(PROMISE, needs="aged")
def some_old_readings_are_unchanged(life):
    for series in LARGE, METER:
        compare_samples(life, series, 1)


@checker(PROMISE, needs="aged")
def a_chart_has_the_old_readings_of_its_range(life):
    """Each gateway has an index of its own, which a fault may have torn or outdated."""
    start = life.kafka.start_offset(LARGE.topic, 0)
    first = life.sampler.randrange(start, max(LARGE.count - CHART_READINGS, start + 1))
    offsets = range(first, min(first + CHART_READINGS, LARGE.count))
    if not offsets:
        return
    since, sensor, _ = LARGE.reading(first, life.aged.began_at)
    until = LARGE.reading(offsets.stop, life.aged.began_at)[0]
    gateway = life.sampler.choice(life.site.running)
    what = f"topic={LARGE.topic}&sensor={sensor.decode()}&field=serial"
    chart = gateway.api(f"series?{what}&since={since}&until={until}&step=1h")
    found = [point["mean"] for point in chart["series"][0]["points"]]
    if not chart["complete"] or found != list(offsets[:: aging.SENSORS]):
        raise NotYet(f"{gateway} charts {found} for {sensor} in {offsets}")


@checker(PROMISE, Moment.END, needs="aged")
def old_readings_are_unchanged(life):
    compare(life, METER, life.kafka.read(METER.topic, 0).records)
    compare_samples(life, LARGE, LAST_SAMPLES)


def has_uneven_history(life, internal_topics=()):
    """Whether one replica lacks a noticeable part of another one's records, or did at an earlier check."""
    counts = {}
    for gateway in life.site.running:
        for topic in gateway.api("status")["topics"]:
            if topic["internal"] and topic["name"] not in internal_topics:
                continue
            for replica in (it for it in topic["partitions"] if not it["remote"]):
                counts.setdefault(replica["number"], []).append((replica["log_start"], replica["log_end"]))
    for replicas in counts.values():
        starts, end = [start for start, _ in replicas], max(end for _, end in replicas)
        # A warning ends only at half the difference that begins it, and any eviction counts beside a whole history.
        noticeable = (end - min(starts)) * NOTICEABLE_SHARE / 2 if min(starts) else 0
        life.has_uneven_history |= max(starts) - min(starts) > noticeable
    return life.has_uneven_history


def written_bytes(life):
    """Estimates the space that the life's own records have taken, in all its histories."""
    values = [len(record.value or b"") for record in list(life.ledger.records.values())]
    values += map(len, list(getattr(life, "readings", ())))
    records = COPIES_PER_RECORD * sum(values) + OVERHEAD_BYTES_PER_RECORD * len(values)
    return records + TREND_READING_BYTES * life.trend_readings + life.filled_bytes


def extents(life, series):
    """Yields the start and end of a topic as clients see it, and as each gateway stores it."""
    expected = life.history.old_ends[series.topic]
    found = [("the leader", life.kafka.start_offset(series.topic, 0), expected)]
    for gateway in life.site.running:
        stored = aging.stored(gateway, series)
        found.append((gateway, stored["log_start"], stored["log_end"]))
    for where, start, end in found:
        if end != expected:
            raise NotYet(f"{series.topic} ends at {end} on {where}, not at {expected}")
        yield where, start, end


def compare_samples(life, series, count):
    """Compares the first batch, and one from each of `count` equal parts of the topic."""
    start, end = life.kafka.start_offset(series.topic, 0), life.history.old_ends[series.topic]
    shares = [0] + [(part + life.sampler.random()) / count for part in range(count)]
    for offset in (start + int(share * (end - start)) for share in shares):
        records = life.kafka.read_batch(series.topic, 0, offset)
        if not records or records[0].offset != offset:
            raise NotYet(f"{series.topic} starts at {start}, but does not serve offset {offset}")
        compare(life, series, records)


def compare(life, series, records):
    for offset, stored in enumerate(records, records[0].offset if records else 0):
        found = stored.offset, stored.timestamp_ms, stored.key, stored.value
        if found != (expected := (offset, *series.reading(offset, life.aged.began_at))):
            raise Broken(f"{series.topic} has {found!r:.150} instead of {expected!r:.150}")
