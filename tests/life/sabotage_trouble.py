"""Deliberate violations of TroubleIsReported, in both directions."""

from .features import queries, sinks, trouble


def hide_a_loss(life):
    sinks.have_a_record_rejected(life)
    known = {gateway: losses.copy() for gateway, losses in life.losses.items()}
    trouble.acknowledge(life, life.some_gateway())
    life.losses.update(known)


def raise_a_false_alarm(life):
    """A query that the model does not know loses its input."""
    gateway = life.some_gateway()
    gateway.cli("topic", "create", "unknown")
    queries.sql(life, "CREATE STREAM orphan AS SELECT * FROM unknown")
    gateway.cli("topic", "delete", "unknown")
    trouble.look_for_trouble(life, trouble.Trouble("QUERY WAITING", "orphan"))


def invent_a_loss(life):
    """A query that the model does not know sets a record aside."""
    gateway = life.some_gateway()
    gateway.cli("topic", "create", "unknown")
    source = "(depth DOUBLE) WITH (KAFKA_TOPIC='unknown', VALUE_FORMAT='JSON')"
    queries.sql(life, f"CREATE STREAM typed {source}")
    queries.sql(life, "CREATE STREAM deep AS SELECT depth FROM typed")
    gateway.cli("produce", "unknown", "--value", "{broken")
    trouble.look_for_trouble(life, trouble.Trouble("QUERY UNREADABLE", "deep"))


BY_NAME = {
    "TroubleIsReported/hidden": (hide_a_loss, {"sinks", "trouble"}),
    "TroubleIsReported/false": (raise_a_false_alarm, {"trouble"}),
    "TroubleIsReported/invented": (invent_a_loss, {"trouble"}),
}
