"""Deliberate violations of the mirror's promises, one for each check."""

import json

from .clients.producers import WireProducer, build_batch, produce_fields, produced_partition
from .features import audit, mirror, orders, producers, topics
from .model import JOURNAL
from .waiting import NotYet, eventually, wait_until


def mirror_a_record_twice(life, suffix=""):
    record = mirror_one(life)
    append(life.centre, life.prefix + JOURNAL + suffix, [(record.key, record.value, [])])


def backfill_a_live_record(life):
    orders.create_at_centre(life, life.prefix + JOURNAL + mirror.BACKFILL)
    mirror_a_record_twice(life, mirror.BACKFILL)


def let_retention_overtake_the_mirror(life):
    life.route["retention_waits"] = False
    life.site.reload()
    life.link.cut()
    topic = life.history.topics[topics.NAMES[0]]
    topic.retention_ms = 1
    life.ledger.expiring.add(topic.uid)
    life.some_gateway().cli("topic", "alter", topic.name, "--config", "retention.ms=1")
    producers.write(life, WireProducer(life), (topic, topic.partitions[0]), count=1)
    wait_until(lambda: life.kafka.start_offset(topic.name, 0), "the record does not expire")
    mirror.repair_link(life)


def show_lag(life):
    mirror_one(life)
    group = mirror.active_route(life)[1]["transactional_id"]
    life.centre.commit_offset(group, life.prefix + JOURNAL, 0, 0)


def exceed_the_monthly_budget(life):
    """The gateway has been reloaded without the budget, and the model gets it back."""
    mirror_one(life, [("noise", life.random.randbytes(2 * mirror.BUDGET_BYTES))])
    life.route["bytes_per_month"] = mirror.BUDGET_BYTES


def give_verify_a_duplicate(life):
    life.options.without += ["the_centre_has_each_record_once", "the_centre_shows_no_lag"]
    mirror_one(life)
    stored = life.centre.read(life.prefix + JOURNAL, 0).records[-1]
    append(life.centre, life.prefix + JOURNAL, [(stored.key, stored.value, stored.headers)])


def move_a_group_too_far(life):
    mirror_one(life)
    life.kafka.commit_offset("saboteur", JOURNAL, 0, 1)
    audit.move(life, "saboteur")
    audit.assert_same_place(life, "saboteur", life.history.topics[JOURNAL].partitions[0], 0)


def give_an_order_twice(life):
    record = life.ledger.new_record(orders.ORDERS, None)
    life.orders[0].append(record)
    append(life.centre, life.orders_topic.name, [(None, record.value, [])] * 2)
    eventually(lambda: assert_has_orders(life, 2))


def return_an_order(life):
    """Without origin headers, the gateway takes the record for one of its own."""
    life.options.without += ["the_gateways_have_each_order_once"]
    give_an_order_twice(life)
    append(life.kafka, life.orders_topic.name, [(None, life.orders[0][0].value, [])])
    target = life.prefix + life.orders_topic.name
    wait_until(lambda: orders.read_if_exists(life.centre, target, 0)[0], "nothing goes up")


def forge_a_receipt(life):
    while not any(life.orders):
        orders.give_orders(life)
    number = next(number for number, records in enumerate(life.orders) if records)
    offset = orders.read_if_exists(life.centre, life.orders_topic.name, number)[0][0].offset
    receipt = {"partition": number, "offset": offset, "outcome": "expired"}
    eventually(lambda: assert_has_receipts(life))
    append(life.centre, life.prefix + orders.RECEIPTS, [(None, json.dumps(receipt).encode(), [])])


def assert_has_receipts(life):
    if not orders.read_receipts(life):
        raise NotYet("no receipt arrives")


def assert_has_orders(life, count):
    if len(orders.read_if_exists(life.kafka, life.orders_topic.name, 0)[0]) < count:
        raise NotYet("the orders do not arrive")


def mirror_one(life, headers=()):
    topic = life.history.topics[JOURNAL]
    partition = topic.partitions[0]
    producers.write(life, WireProducer(life), (topic, partition), count=1, headers=headers)
    mirror.wait_for_mirror(life)
    return partition.log[max(partition.log)]


def append(cluster, topic, records):
    fields = produce_fields(topic, 0, build_batch(records))
    cluster.call((topic, 0), "Produce", 9, produced_partition, **fields)


BY_NAME = {
    "UpstreamExactlyOnce": (mirror_a_record_twice, {"mirror", "metered"}),
    "UpstreamExactlyOnce/backfill": (backfill_a_live_record, {"mirror", "live-first"}),
    "UpstreamExactlyOnce/retention": (let_retention_overtake_the_mirror, {"mirror"}),
    "UpstreamExactlyOnce/lag": (show_lag, {"mirror"}),
    "UpstreamExactlyOnce/verify": (give_verify_a_duplicate, {"mirror"}),
    "UpstreamExactlyOnce/group": (move_a_group_too_far, {"mirror"}),
    "UpstreamExactlyOnce/order": (give_an_order_twice, {"mirror", "down"}),
    "UpstreamExactlyOnce/loop": (return_an_order, {"mirror", "down"}),
    "CommandsOnce/receipt": (forge_a_receipt, {"mirror", "down", "subscribers"}),
    "Bounded/budget": (exceed_the_monthly_budget, {"mirror", "budget"}),
}
