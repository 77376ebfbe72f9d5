"""Operators edit the mirrors and the centre, mostly while a backlog is on its way."""

import time

from ..model import JOURNAL
from ..registry import action, feature
from ..waiting import NotYet, eventually
from . import mirror
from .producers import write_readable

feature("edits", 0.5)

CENTRE_ADMIN = "admin", "password-of-the-centre"


def edit(function):
    """A new mirror name starts a new budget, which the model does not know."""

    def unless_budgeted(life):
        mirror.lift_budget(life)
        if life.chance(0.6):
            mirror.build_backlog(life)
        function(life)

    unless_budgeted.__name__ = function.__name__
    return action(1, needs="mirror edits")(unless_budgeted)


@edit
def rename_mirror(life):
    life.route["name"] = f"{mirror.ROUTE}-{life.ledger.next_number()}"
    reload(life, f"the mirror's name {life.route['name']}")


@edit
def lend_the_journal(life):
    """The journal gets a mirror of its own for a while, perhaps with another prefix."""
    topics, mirrors = life.route["topics"], life.site.config["mirror"]
    own = life.route | {"name": "journal", "topics": [JOURNAL], "priority": 60}
    own = {key: value for key, value in own.items() if not key.startswith("thin")}
    # Retention waits only for the mirrors that are configured.
    if life.chance(0.4) and "small-log" not in life.features:
        own["prefix"] = "other-" + life.prefix
    life.route["topics"] = ["t-[^j].*" if it == "t-.*" else it for it in topics]
    mirrors.append(own)
    fleet = life.site.config.get("fleet", {})
    fleet["mirror"] = life.route["name"]
    reload(life, f"a mirror of the journal to {own['prefix']}")
    write_readable(life)
    time.sleep(life.random.random())
    mirrors.remove(own)
    del fleet["mirror"]
    life.route["topics"] = topics
    reload(life, "the journal in its first mirror")


@edit
def delete_at_the_centre(life):
    """The centre gets the journal again, as far as the gateways still have it."""
    partitions = life.history.topics[JOURNAL].partitions
    is_whole = not life.has_filled_log and not any(partition.start for partition in partitions)
    name = life.prefix + JOURNAL + life.random.choice(["", mirror.BACKFILL])
    # The model expects the markers of a restore for good.
    if is_whole and not life.restores and life.centre.metadata([name]).topics[0].partitions:
        life.note(f"the centre deletes {name}")
        life.has_deleted_at_centre = True
        fields = {"topic_names": [name], "timeout_ms": 20_000}
        life.centre.call(None, "DeleteTopics", 4, lambda it: it.responses[0], **fields)
        write_readable(life)
        mirror.wait_for_mirror(life)


@edit
def forget_positions(life):
    """The centre loses the mirror's group, as after seven days without a link."""
    # In a shared topic, a restore after that may repeat records: see the manual's promises.
    if "one-partition" in life.features and "backup" in life.features:
        return
    mirror.wait_for_mirror(life)
    group = eventually(lambda: mirror.active_route(life))[1]["transactional_id"]
    life.link.cut()
    life.note(f"cut the link, and delete {group} at the centre")
    life.centre.call(None, "DeleteGroups", 2, lambda it: it.results[0], groups_names=[group])
    write_readable(life)
    mirror.repair_link(life)


@edit
def withdraw_a_permission(life):
    if not (centre := life.centre_site):
        return
    gateway = centre.gateways[0]
    if not centre.admin:
        gateway.cli("user", "add", CENTRE_ADMIN[0], stdin=CENTRE_ADMIN[1])
        centre.admin = CENTRE_ADMIN
        # From now on, adding partitions needs a permission.
        gateway.cli("acl", "add", "*", "all", "--topic", "*", login=centre.admin)
    operation, kind, prefix = life.random.choice(
        [
            ("write", "--topic", life.prefix),
            ("write", "--transactional-id", "weir."),
            ("read", "--group", "weir."),
        ]
    )
    for verb, *flags in ("add", "--deny"), ("remove",):
        life.note(f"the centre: {verb} a denial to {operation} {kind} {prefix}")
        acl = "ANONYMOUS", operation, kind, prefix, "--prefix", *flags
        gateway.cli("acl", verb, *acl, login=centre.admin)
        write_readable(life)
        mirror.repair_link(life)
        time.sleep(life.random.random())


def reload(life, what):
    life.note(f"reload with {what}")
    life.site.reload()
    names = {route["name"] for route in life.site.config["mirror"]}

    def assert_reloaded():
        for gateway in life.site.running:
            if {route["name"] for route in gateway.api("mirror")["routes"]} != names:
                raise NotYet(f"{gateway} does not have the mirrors {names}")

    eventually(assert_reloaded, mirror.PROMISE)
