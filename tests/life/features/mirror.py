"""A mirror copies the model's topics to a central cluster over an unreliable link."""

import json
import os
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field, replace

from ..clients.producers import WireProducer
from ..clients.wire import Cluster
from ..gateways import Site, host_port
from ..link import Link
from ..registry import Event, Moment, action, checker, feature, hook, trouble
from ..waiting import Broken, NotYet, eventually
from .producers import new_producer, write, write_readable
from .topics import NAMES
from .trouble import Trouble, look_for_trouble

feature("mirror", 0.6)
feature("live-first", 0.4)
feature("metered", 0.4)
feature("budget", 0.3)
feature("retention-first", 0.25)

ROUTE = "centre"
PROMISE = "UpstreamExactlyOnce"
GAP = b"weir.gap"
BACKFILL = ".backfill"
# The smallest budget that a route accepts. A few dozen transactions use it up.
BUDGET_BYTES = 64 << 10
# A route saves its count ahead of its traffic, so a crash may leave it this much too high.
CRASH_RESERVE_BYTES = 16 << 10
# These records are a backlog that a live-first route overtakes.
BACKLOG_RECORDS, BACKLOG_PADDING = 30, 4000


@dataclass
class Lane:
    """What one partition of a target topic, or of its backfill topic, has committed."""

    # The model's records by their offset at the centre.
    records: dict = field(default_factory=dict)
    markers: list = field(default_factory=list)


@hook(Event.CONFIGURE)
def prepare_cluster_header(life):
    # The latest value of `weir.cluster` at the centre, for devices to forge.
    life.cluster_header = "unknown"


@hook(Event.CONFIGURE, needs="mirror")
def start_centre(life):
    centre, link, life.centre_site = life.options.centre, life.options.link, None
    if not centre:
        site = Site("centre", 1, life.options.weir, life.directory, life.addresses)
        centre, link = site.gateways[0].kafka, life.addresses.take()
        site.config["kafka"] = {"advertise": host_port(link)}
        site.config["auth"] = {"anonymous": True}
        site.start(site.gateways)
        life.centre_site = site
    life.link, life.centre_address = Link(link, centre), centre
    life.centre = Cluster(lambda: [centre], direct=True)
    # Several lives may share one Apache Kafka.
    life.prefix = f"life-{os.getpid()}-{int(time.time())}."
    route = {"name": ROUTE, "bootstrap": [host_port(link)], "topics": ["t-.*"], "linger_ms": 20}
    life.route = route | {"prefix": life.prefix}
    for name, key, value in [
        ("live-first", "order", "live-first"),
        ("metered", "link", "metered"),
        ("budget", "bytes_per_month", BUDGET_BYTES),
        ("retention-first", "retention_waits", False),
    ]:
        if name in life.features:
            life.route[key] = value
    life.site.config["mirror"] = [life.route]
    life.first_month = time.gmtime().tm_mon


@hook(Event.SET_UP, needs="mirror")
def wait_for_first_contact(life):
    """Records that are deleted before a route first runs are not owed to the centre."""

    def assert_topic_exists():
        if life.prefix + NAMES[0] not in [t.name for t in life.centre.metadata(None).topics]:
            raise NotYet(f"the mirror has not created {NAMES[0]} at the centre")

    eventually(assert_topic_exists, PROMISE)


@action(3, needs="mirror")
def cut_or_repair_link(life):
    if not life.link.is_up:
        repair_link(life)
    elif life.chance(0.5):
        life.note("cut the link")
        life.link.cut()
    else:
        count = life.random.randrange(3000)
        life.note(f"cut the link after {count} more bytes")
        life.link.cut_after(count)


@action(0.7, needs="mirror trouble")
def strand_a_record(life):
    life.note("cut the link")
    life.link.cut()
    # A route that has spent its budget does not try the link.
    if write_readable(life) and "bytes_per_month" not in life.route:
        look_for_trouble(life, Trouble("MIRROR DOWN", life.route["name"]))


@action(0.4, needs="mirror trouble")
def pause_mirror(life):
    repair_link(life)
    for verb in "pause", "resume":
        life.note(f"{verb} the mirror")
        for gateway in life.site.running:
            gateway.cli("mirror", verb, life.route["name"], login=life.site.admin)
        if verb == "pause":
            look_for_trouble(life, Trouble("MIRROR PAUSED", life.route["name"]))


@trouble(needs="mirror")
def a_copy_may_lack_compaction(life):
    """The centre's topic is older than the compaction of its source."""
    if life.ledger.compacted:
        yield Trouble("MIRROR AT RISK", is_certain=False)


@action(2, needs="mirror")
def build_backlog(life):
    """Records pile up during an outage. The link may fail again while they are sent."""
    life.note("cut the link")
    life.link.cut()
    producer, target = (
        new_producer(life, WireProducer),
        life.random.choice(life.history.partitions()),
    )
    for _ in range(5):
        write(life, producer, target, BACKLOG_RECORDS // 5, padding=BACKLOG_PADDING)
    if life.chance(0.7):
        repair_link(life)
        if life.chance(0.5):
            life.link.cut_after(life.random.randrange(8000))


@action(1, needs="mirror live-first")
def change_order(life):
    """A backfill that has begun must be finished even if the route becomes strict."""
    life.route["order"] = "strict" if life.route["order"] == "live-first" else "live-first"
    life.note(f"reload with the order {life.route['order']}")
    life.site.reload()


@hook(Event.WIND_DOWN, needs="mirror")
def lift_budget(life):
    if "bytes_per_month" in life.route:
        the_route_stays_within_its_budget(life)
        life.note(f"reload without the budget, after {life.link.bytes} bytes")
        del life.route["bytes_per_month"]
        life.site.reload()


@hook(Event.WIND_DOWN, needs="mirror")
def repair_link(life):
    life.note("repair the link")
    life.link.repair()
    # Resuming a route ends its backoff.
    for gateway in life.site.running:
        for route in life.site.config["mirror"]:
            gateway.request(f"/api/v1/mirror/{route['name']}/resume", life.site.admin, form={})


@action(3, needs="mirror")
def wait_for_mirror(life):
    lift_budget(life)
    repair_link(life)
    life.check()
    eventually(lambda: the_centre_has_each_record_once(life), PROMISE)


@checker("Bounded", needs="mirror budget")
def the_route_stays_within_its_budget(life):
    if "bytes_per_month" not in life.route or time.gmtime().tm_mon != life.first_month:
        return
    # The link does not know which bytes are those of a downward route.
    if "down" in life.features:
        spent = max(route["month"]["bytes"] for _, route in route_statuses(life))
        spent -= CRASH_RESERVE_BYTES * len(life.crash_times)
    else:
        spent = life.link.bytes
    # A restore forgets what was spent after the backup.
    if spent > BUDGET_BYTES * 1.01 * (1 + life.restores):
        raise Broken(f"the route has spent {spent} bytes of a budget of {BUDGET_BYTES}", "Bounded")


@checker(PROMISE, Moment.END, needs="mirror")
def the_centre_has_each_record_once(life):
    try:
        partitions = read_centre(life)
        for name, lanes in partitions.items():
            assert_once(life, name, [record for lane in lanes for record in lane.records.values()])
            for lane in lanes:
                assert_in_order(life, name, lane.records.values())
                assert_markers_are_true(life, name, lane.markers)
            if lanes[1] != Lane() and "live-first" not in life.features:
                raise Broken(f"the route is strict, but {name} has a backfill")
        for topic, partition in life.history.partitions():
            live, backfill = partitions[f"{topic.name}-{partition.number}"]
            arrived = {*live.records.values(), *backfill.records.values()}
            assert_complete(life, topic, partition, arrived, live.markers + backfill.markers)
    except Broken as broken:
        broken.promise = PROMISE
        raise


@checker(PROMISE, Moment.END, needs="mirror")
def the_centre_shows_no_lag(life):
    """Monitoring at the centre compares a group's offsets with the ends of their partitions."""
    group = active_route(life)[1]["transactional_id"]
    # The end of a shared partition says nothing about one site.
    if is_shared(life):
        return
    if not (offsets := life.centre.committed_offsets(group)):
        raise NotYet(f"{group} has no offsets at the centre")
    current = {(topic.name, partition.number) for topic, partition in life.history.partitions()}
    for (_, topic, number), offset in offsets.items():
        # Offset 0 says that the route has not written there. Its predecessor may have.
        if (source_name(life, topic), number) in current and (offset or not life.restores):
            found = life.centre.read(topic, number)
            is_behind = any(it.committed and it.offset >= offset for it in found.records)
            # A crash may leave an aborted transaction after the last record.
            if found.end != offset and (is_behind or not life.crash_times):
                raise NotYet(f"{group} shows a lag of {found.end - offset} in {topic}-{number}")


def route_statuses(life):
    """Lists each running gateway with its status of the route."""
    routes = [(g, route) for g in life.site.running for route in g.api("mirror")["routes"]]
    if found := [(gateway, route) for gateway, route in routes if route["name"] == life.route["name"]]:
        return found
    raise NotYet("no gateway lists the route")


def active_route(life):
    """Returns the gateway that runs the route, and its status."""
    for gateway, route in route_statuses(life):
        if route["state"]["state"] == "streaming":
            return gateway, route
    raise NotYet(f"the route is not streaming: {route_statuses(life)}")


def source_name(life, target_topic):
    return target_topic.removeprefix(life.prefix).removesuffix(BACKFILL)


def read_centre(life):
    """Returns the live lane and the backfill lane at the centre, by source partition."""
    partitions = defaultdict(lambda: (Lane(), Lane()))
    for topic in life.centre.metadata(None).topics:
        if not topic.name.startswith(life.prefix + "t-"):
            continue
        for number, records in read_target(life, topic).items():
            lanes = partitions[f"{source_name(life, topic.name)}-{number}"]
            lane = lanes[topic.name.endswith(BACKFILL)]
            for stored in records:
                if stored.key == GAP:
                    lane.markers.append(json.loads(stored.value))
                else:
                    lane.records[stored.offset] = life.ledger.identify(stored.value, stored.headers)
                    if cluster := dict(stored.headers).get("weir.cluster"):
                        life.cluster_header = cluster.decode()
    return partitions


def read_target(life, topic):
    """Returns the committed records of a topic at the centre, by source partition."""
    partitions = {
        number: [r for r in life.centre.read(topic.name, number).records if r.committed]
        for number in range(len(topic.partitions))
    }
    return unshare(life, topic.name, partitions) if is_shared(life) else partitions


def is_shared(life):
    return life.route.get("partition") == "site"


def unshare(life, topic, partitions):
    """Undoes `partition = "site"`: gives records their own keys and partitions again.

    The site has one partition for each of its names. Its records from before the first name stay
    where they are. Offsets become (number of the name, offset), which is the order of arrival.
    """
    sources, homes = defaultdict(list), {}
    for number, records in partitions.items():
        for stored in records:
            headers = dict(stored.headers)
            name, separator, key = (stored.key or b"").partition(b"/")
            if (name := name.decode(errors="replace")) not in life.names:
                if "named-late" not in life.features:
                    raise Broken(f"{stored} in {topic}-{number} lacks the site's name in its key")
                sources[number].append(replace(stored, offset=(-1, stored.offset)))
                continue
            if headers.get("weir.site") != name.encode():
                raise Broken(f"{stored} in {topic}-{number} has the wrong site in its header")
            if homes.setdefault(name, number) != number:
                raise Broken(f"{name} has written to {homes[name]} and {number} of {topic}")
            offset = life.names.index(name), stored.offset
            stored = replace(stored, key=key if separator else None, offset=offset)
            sources[int(headers["weir.partition"])].append(stored)
    return {n: sorted(records, key=lambda r: r.offset) for n, records in sources.items()}


def assert_once(life, name, arrived):
    for record, count in Counter(arrived).items():
        if not life.ledger.was_committed(record):
            raise Broken(f"{record} of {name} is at the centre, but was never committed")
        if count > 1 and not record.may_repeat and record not in life.ledger.revived:
            raise Broken(f"{record} of {name} is at the centre {count} times")


def assert_in_order(life, name, arrived):
    # A backup's backlog may follow records of a newer topic of that name, which the restore lost.
    survivors = [record for record in dict.fromkeys(arrived) if record not in life.ledger.lost]
    serials = [record.serial for record in survivors if record.is_ordered]
    for earlier, later in zip(serials, serials[1:]):
        if earlier > later:
            raise Broken(f"#{earlier} of {name} arrived at the centre before #{later}")


def assert_complete(life, topic, partition, arrived, markers):
    name = f"{topic.name}-{partition.number}"
    for offset, record in life.history.readable(partition):
        if record in arrived or may_be_compacted_before_sending(life, topic, record):
            continue
        is_marked = any(marker["from"] <= offset < marker["to"] for marker in markers)
        if not (is_marked and may_be_given_up(life, topic, record)):
            raise NotYet(f"{record} at offset {offset} of {name} is missing; markers: {markers}")
    lost = [record for record in arrived & life.ledger.lost if record.serial > topic.uid]
    # A topic that was recreated just before the backup starts again behind a marker of its own.
    reasons = ["restor", "created again"] if life.topic_changes[topic.name] else ["restor"]
    if lost and partition.log and not any(r in m["reason"] for m in markers for r in reasons):
        raise NotYet(f"a restore took {lost[0]} from {name}, but the markers are {markers}")


def may_be_compacted_before_sending(life, topic, record):
    """Compaction keeps tombstones for the mirror, unless the route puts retention first."""
    waits = "retention-first" not in life.features
    return life.ledger.may_be_compacted(topic, record, keeps_tombstones=waits)


def may_be_given_up(life, topic, record):
    """Retention waits for the mirror, unless the route says otherwise or the log is full."""
    if "retention-first" in life.features or life.has_filled_log:
        return life.ledger.may_be_deleted(topic, record)
    return record in life.ledger.deleted


def assert_markers_are_true(life, name, markers):
    reasons = [marker["reason"] for marker in markers]
    if any("damage" in reason for reason in reasons):
        raise Broken(f"nothing was damaged, but {name} has the markers {markers}")
    if sum("restor" in reason for reason in reasons) > life.restores:
        raise Broken(f"there were {life.restores} restores, but {name} has the markers {markers}")
