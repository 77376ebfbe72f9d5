"""A mirror copies the model's topics to a central cluster over an unreliable link."""

import json
import os
import time
from collections import Counter, defaultdict

from ..clients.wire import Cluster
from ..gateways import Site, host_port
from ..link import Link
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually
from .topics import NAMES

feature("mirror", 0.6)

ROUTE = "centre"
GAP = b"weir.gap"


@hook(Event.CONFIGURE)
def prepare_cluster_header(life):
    # The latest value of `weir.cluster` at the centre, for devices to forge.
    life.cluster_header = "unknown"


@hook(Event.CONFIGURE, needs="mirror")
def start_centre(life):
    centre, link = life.options.centre, life.options.link
    if not centre:
        site = Site("centre", 1, life.options.weir, life.directory, life.addresses)
        centre, link = site.gateways[0].kafka, life.addresses.take()
        site.config["kafka"] = {"advertise": host_port(link)}
        site.start(site.gateways)
    life.link = Link(link, centre)
    life.centre = Cluster(lambda: [centre], direct=True)
    # Several lives may share one Apache Kafka.
    life.prefix = f"life-{os.getpid()}-{int(time.time())}."
    route = {"name": ROUTE, "bootstrap": [host_port(link)], "topics": ["t-.*"], "linger_ms": 20}
    life.site.config["mirror"] = [route | {"prefix": life.prefix}]


@hook(Event.SET_UP, needs="mirror")
def wait_for_first_contact(life):
    """Records that are deleted before a route first runs are not owed to the centre."""

    def assert_topic_exists():
        if life.prefix + NAMES[0] not in [t.name for t in life.centre.metadata(None).topics]:
            raise NotYet(f"the mirror has not created {NAMES[0]} at the centre")

    eventually(assert_topic_exists, "UpstreamExactlyOnce")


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


@hook(Event.WIND_DOWN, needs="mirror")
def repair_link(life):
    life.note("repair the link")
    life.link.repair()
    # Resuming a route ends its backoff.
    for gateway in life.site.running:
        gateway.request(f"/api/v1/mirror/{ROUTE}/resume", life.site.admin, form={})


@action(3, needs="mirror")
def wait_for_mirror(life):
    repair_link(life)
    life.check()
    eventually(lambda: the_centre_has_each_record_once(life), "UpstreamExactlyOnce")


@checker("UpstreamExactlyOnce", Moment.END, needs="mirror")
def the_centre_has_each_record_once(life):
    try:
        records, markers = read_centre(life)
        for name, arrived in records.items():
            assert_once_and_in_order(life, name, arrived)
        for topic, partition in life.history.partitions():
            name = f"{topic.name}-{partition.number}"
            assert_complete(life, topic, partition, set(records[name]), markers[name])
            assert_markers_are_true(life, name, markers[name])
    except Broken as broken:
        broken.promise = "UpstreamExactlyOnce"
        raise


def read_centre(life):
    """Returns the committed records and gap markers at the centre, by source partition."""
    records, markers = defaultdict(list), defaultdict(list)
    for topic in life.centre.metadata(None).topics:
        if not topic.name.startswith(life.prefix):
            continue
        for number in range(len(topic.partitions)):
            name = f"{topic.name.removeprefix(life.prefix)}-{number}"
            for stored in life.centre.read(topic.name, number).records:
                if stored.committed and stored.key == GAP:
                    markers[name].append(json.loads(stored.value))
                elif stored.committed:
                    records[name].append(life.ledger.identify(stored.value, stored.headers))
                    if cluster := dict(stored.headers).get("weir.cluster"):
                        life.cluster_header = cluster.decode()
    return records, markers


def assert_once_and_in_order(life, name, arrived):
    for record, count in Counter(arrived).items():
        if not life.ledger.was_committed(record):
            raise Broken(f"{record} of {name} is at the centre, but was never committed")
        if count > 1 and not record.may_repeat and record not in life.ledger.revived:
            raise Broken(f"{record} of {name} is at the centre {count} times")
    # A backup's backlog may follow records of a newer topic of that name, which the restore lost.
    survivors = [record for record in dict.fromkeys(arrived) if record not in life.ledger.lost]
    serials = [record.serial for record in survivors if record.is_ordered]
    for earlier, later in zip(serials, serials[1:]):
        if earlier > later:
            raise Broken(f"#{earlier} of {name} arrived at the centre before #{later}")


def assert_complete(life, topic, partition, arrived, markers):
    name = f"{topic.name}-{partition.number}"
    for offset, record in life.history.readable(partition):
        if record in arrived or life.ledger.may_be_compacted(topic, record):
            continue
        is_marked = any(marker["from"] <= offset < marker["to"] for marker in markers)
        if not (is_marked and life.ledger.may_be_deleted(topic, record)):
            raise NotYet(f"{record} at offset {offset} of {name} is missing; markers: {markers}")
    lost = [record for record in arrived & life.ledger.lost if record.serial > topic.uid]
    # A topic that was recreated just before the backup starts again behind a marker of its own.
    reasons = ["restor", "created again"] if life.topic_changes[topic.name] else ["restor"]
    if lost and partition.log and not any(r in m["reason"] for m in markers for r in reasons):
        raise NotYet(f"a restore took {lost[0]} from {name}, but the markers are {markers}")


def assert_markers_are_true(life, name, markers):
    reasons = [marker["reason"] for marker in markers]
    if any("damage" in reason for reason in reasons):
        raise Broken(f"nothing was damaged, but {name} has the markers {markers}")
    if sum("restor" in reason for reason in reasons) > life.restores:
        raise Broken(f"there were {life.restores} restores, but {name} has the markers {markers}")
