"""Random users and ACLs: every interface must agree with `weir acl check`."""

import contextlib
import itertools
import json
import socket
from typing import NamedTuple

from ..clients.mqtt import MqttClient
from ..clients.producers import build_batch, produce_fields, produced_partition
from ..clients.wire import Cluster, Connection, Rejected, fetch_fields, fetched_partition
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually, wait_until
from .topics import create_on_gateways

feature("users", 0.45)
feature("default-deny", 0.4)
feature("no-anonymous", 0.5)

ADMIN = "admin", "password-of-admin"
USERS = ["ann", "bob", "eve"]
# A subscriber whose permissions never change.
GUEST = "guest", "password-of-guest"
GUEST_ALLOWED, GUEST_DENIED = ("plant/#", "home/#"), ("plant/b/#", "home/attic/#")
# The MQTT topics `vault/NAME/#` are stored in the Kafka topic `vault-NAME`.
VAULTS = ["a", "b"]
# Clients connect from this address, whichever loopback address they connect to.
HOST = "127.0.0.1"
RESOURCES = [
    ("--topic", "vault-a"),
    ("--topic", "vault-b"),
    ("--topic", "vault-", "--prefix"),
    ("--mqtt", "vault/a/#"),
    ("--mqtt", "vault/b/+"),
    ("--mqtt", "vault/#"),
]
TOPIC_AUTHORIZATION_FAILED = 29
# A starting gateway may leave a request unanswered; that reveals nothing.
STARTING_TIMEOUT = 0.2


class Acl(NamedTuple):
    user: str
    operation: str
    resource: tuple
    host: str
    denies: bool

    def arguments(self):
        deny = ["--deny"] * self.denies
        return [self.user, self.operation, *self.resource, "--host", self.host, *deny]


@hook(Event.CONFIGURE, needs="users")
def configure_access(life):
    life.site.config["auth"] = {"anonymous": "no-anonymous" not in life.features}
    if "default-deny" in life.features:
        life.site.config["auth"]["default"] = "deny"
    life.site.config.setdefault("mqtt.rule", []).extend(
        [
            {"filter": "vault/{name}/#", "topic": "vault-{name}", "partitions": 1},
            {"filter": "lobby", "topic": "lobby", "partitions": 1},
        ]
    )
    life.history.passwords = {}
    life.history.acls = set()


@hook(Event.SET_UP, needs="users")
def create_users_and_secrets(life):
    gateway = life.site.gateways[0]
    gateway.cli("user", "add", ADMIN[0], stdin=ADMIN[1])
    life.site.admin = ADMIN
    for each in life.site.gateways:
        eventually(lambda: assert_knows_admin(each))
    for name in "payroll", *(f"vault-{vault}" for vault in VAULTS):
        create_on_gateways(life, name, 1)
    gateway.cli("acl", "add", ADMIN[0], "all", "--topic", "payroll", login=ADMIN)
    gateway.cli("acl", "add", "*", "read", "--mqtt", "lobby", login=ADMIN)
    with MqttClient(gateway, "keeper", ADMIN) as keeper:
        for vault in VAULTS:
            keeper.result(keeper.publish(f"vault/{vault}/secret", secret(vault), retain=True))
        keeper.result(keeper.publish("lobby", "open to all", retain=True))
    for user in USERS[:2]:
        set_password(life, user)
    life.history.decisions = verified_decisions(life)


@hook(Event.SET_UP, needs="users subscribers")
def create_guest(life):
    administer(life, "user", "add", GUEST[0], stdin=GUEST[1])
    for topic_filter in GUEST_ALLOWED + GUEST_DENIED:
        deny = ["--deny"] * (topic_filter in GUEST_DENIED)
        administer(life, "acl", "add", GUEST[0], "read", "--mqtt", topic_filter, *deny)
    life.site.wait_in_sync()


def assert_knows_admin(gateway):
    if ADMIN[0] not in [user["user"] for user in gateway.api("users")]:
        raise NotYet(f"{gateway} does not know the administrator")


def secret(vault):
    return f"the secret of vault {vault}"


@action(5, needs="users")
def add_acl(life):
    acl = Acl(
        life.random.choice([*sorted(life.history.passwords), "*"]),
        life.random.choice(["read", "write", "all"]),
        life.random.choice(RESOURCES),
        life.random.choice(["*", "*", "*", HOST, "127.0.0.9"]),
        denies=life.chance(0.25),
    )
    if acl not in life.history.acls:
        administer(life, "acl", "add", *acl.arguments())
        life.history.acls.add(acl)
        after_change(life, may_widen=not acl.denies)


@action(3, needs="users")
def remove_acl(life):
    if life.history.acls:
        acl = life.random.choice(sorted(life.history.acls))
        administer(life, "acl", "remove", acl.user, acl.operation, *acl.resource)
        # The command does not distinguish hosts, or permissions from denials.
        removed = {other for other in life.history.acls if other[:3] == acl[:3]}
        life.history.acls -= removed
        after_change(life, may_widen=any(other.denies for other in removed))


@action(2, needs="users")
def change_user(life):
    user, history = life.random.choice(USERS), life.history
    if user not in history.passwords or life.chance(0.3):
        set_password(life, user)
    else:
        administer(life, "user", "remove", user)
        del history.passwords[user]
        # Denials stay, in case the name is used again.
        history.acls = {acl for acl in history.acls if acl.user != user or acl.denies}
    after_change(life, may_widen=False)


def set_password(life, user):
    verb = "password" if user in life.history.passwords else "add"
    life.history.passwords[user] = f"password-{life.ledger.next_number()}"
    administer(life, "user", verb, user, stdin=life.history.passwords[user])


def administer(life, *arguments, stdin=""):
    life.note("weir " + " ".join(arguments))
    life.some_gateway().cli(*arguments, login=ADMIN, stdin=stdin)


def after_change(life, may_widen):
    before, after = life.history.decisions, verified_decisions(life)
    life.history.decisions = after
    gained = [question for question in after if after[question] and not before[question]]
    if gained and not may_widen:
        raise Broken(f"withdrawing a permission has allowed {gained}", "DeniedEverywhere")
    if life.chance(0.3):
        try_every_interface(life)


def decisions(gateway):
    """Asks a gateway about every user, operation and resource."""
    resources = [f"topic=vault-{v}" for v in VAULTS] + [f"mqtt=vault/{v}/secret" for v in VAULTS]
    return {
        (user, operation, resource): gateway.api(
            f"acls/{user}/check?operation={operation}&{resource}&host={HOST}"
        )["allowed"]
        for user, operation, resource in itertools.product(USERS, ["read", "write"], resources)
    }


def verified_decisions(life):
    """Returns the decisions of some gateway, once they follow the ACLs of the model."""
    gateway = life.some_gateway()

    def attempt():
        found = decisions(gateway)
        for (user, operation, resource), allowed in found.items():
            if required_decision(life, user, operation, resource) == (not allowed):
                acls = sorted(life.history.acls)
                raise NotYet(f"{user} may {operation} {resource}: {allowed}, in spite of {acls}")
        return found

    life.site.wait_in_sync()
    return eventually(attempt, "DeniedEverywhere")


def required_decision(life, user, operation, resource):
    """Applies the manual's rules to a resource. Returns None where they depend on more."""
    kind, name = resource.split("=")
    named = [
        acl
        for acl in life.history.acls
        if acl.resource[0] == f"--{kind}" and name.startswith(acl.resource[1].rstrip("#+"))
    ]
    matching = [
        acl
        for acl in named
        if acl.user in (user, "*")
        and acl.operation in (operation, "all")
        and acl.host in ("*", HOST)
    ]
    if any(acl.denies for acl in matching):
        return False
    if matching:
        # A denial on the Kafka topic overrides an MQTT permission.
        return True if kind == "topic" else None
    is_closed = "default-deny" in life.features or any(not acl.denies for acl in named)
    return False if is_closed else None


@action(1.5, needs="users")
def try_every_interface(life):
    if not life.history.passwords:
        return
    login = life.random.choice(sorted(life.history.passwords.items()))
    gateway, vault = life.some_gateway(), life.random.choice(VAULTS)
    life.note(f"{login[0]} tries vault {vault} at {gateway}")
    eventually(lambda: compare_interfaces(life, gateway, login, vault), "DeniedEverywhere")


def compare_interfaces(life, gateway, login, vault):
    topic, mqtt_topic = f"vault-{vault}", f"vault/{vault}/secret"

    def check(*question):
        arguments = "acl", "check", login[0], *question, "--host", HOST, "--json"
        return json.loads(gateway.cli(*arguments, login=ADMIN, check=False).stdout)["allowed"]

    def cli(*arguments):
        return gateway.cli(*arguments, login=login, check=False)

    def expect(allowed, **attempts):
        for attempt, succeeded in attempts.items():
            if succeeded != allowed:
                outcome = "succeeds" if succeeded else "fails"
                acls = sorted(life.history.acls)
                raise NotYet(f"{attempt} of {login[0]} on {topic} {outcome}; the ACLs are {acls}")

    kafka = Cluster(lambda: [g.kafka for g in life.site.running], lambda: login)
    export = gateway.request(f"/api/v1/topics/{topic}/records?since=1h&format=json", login)[1]
    may_read = check("read", "--topic", topic)
    expect(
        may_read,
        kafka_fetch=is_authorized(lambda: kafka.read(topic, 0, offset=0)),
        http_export=secret(vault) in export,
        cli_consume=secret(vault) in cli("consume", topic, "--from-beginning", "--exit").stdout,
    )
    if not may_read:
        expect(False, last_values=secret(vault) in gateway.request("/api/v1/last", login)[1])
    expect(
        check("write", "--topic", topic),
        kafka_produce=is_authorized(lambda: produce(kafka, topic, b"by Kafka")),
        cli_produce=cli("produce", topic, "--value", "by the CLI").returncode == 0,
    )
    may_receive = check("read", "--mqtt", mqtt_topic)
    with MqttClient(gateway, f"probe-{life.ledger.next_number()}", login) as client:
        published = client.result(client.publish(f"vault/{vault}/note", "by MQTT"))
        expect(check("write", "--mqtt", f"vault/{vault}/note"), mqtt_publish=published)
        expect(may_receive, mqtt_subscribe=receives(client, mqtt_topic, may_receive))
    expect(
        False,
        http_produce=gateway.request(f"/api/v1/topics/{topic}/produce", login, {"value": "x"})[0]
        == 200,
        http_backup=gateway.request("/api/v1/backup", login)[0] == 200,
        cli_user_list=ADMIN[0] in cli("user", "list").stdout,
        cli_acl_list="payroll" in cli("acl", "list").stdout,
    )


def is_authorized(request):
    try:
        request()
    except Rejected as rejected:
        if rejected.code != TOPIC_AUTHORIZATION_FAILED:
            raise
        return False
    return True


def produce(kafka, topic, value, headers=()):
    fields = produce_fields(topic, 0, build_batch([(b"key", value, list(headers))]))
    kafka.call((topic, 0), "Produce", 9, produced_partition, **fields)


def receives(client, topic, is_expected):
    """Tells whether a retained message arrives. That of `lobby` marks the end of the wait."""
    is_granted = client.subscribe(topic)
    client.subscribe("lobby")
    awaited = topic if is_granted and is_expected else "lobby"

    def topics():
        return [message.topic for message in client.messages]

    wait_until(lambda: awaited in topics(), f"{client} does not get {awaited}", "DeniedEverywhere")
    return topic in topics()


@action(1, needs="users")
def forge_a_publish(life):
    """A Kafka record with the headers of an MQTT publish must not bypass the MQTT ACLs."""
    life.note("a Kafka producer forges a publish")
    topic = "vault/a/command"
    headers = [("mqtt.topic", topic.encode()), ("mqtt.client_id", b"boss"), ("mqtt.qos", b"1")]
    with MqttClient(life.some_gateway(), f"pump-{life.ledger.next_number()}", ADMIN) as pump:
        pump.subscribe(topic)
        produce(life.kafka, "vault-a", b"forged", headers)
        pump.result(pump.publish(topic, "genuine"))
        wait_until(lambda: pump.messages, f"{pump} gets no message", "Complete")
        if pump.messages[0].payload != b"genuine":
            raise Broken("a Kafka record was delivered as an MQTT publish", "DeniedEverywhere")


@checker("DeniedEverywhere", Moment.END, needs="users")
def permissions_survive(life):
    for gateway in life.site.running:
        if decisions(gateway) != life.history.decisions:
            raise NotYet(f"the permissions at {gateway} have changed by themselves")
        users = {user["user"] for user in gateway.api("users")} - {GUEST[0]}
        if users != {ADMIN[0], *life.history.passwords}:
            raise NotYet(f"{gateway} has the users {sorted(users)}")


@checker("DeniedEverywhere", Moment.STARTING, needs="users")
def nothing_is_open_during_a_start(life, gateway):
    for path in "/api/v1/backup", "/api/v1/users", "/api/v1/topics/payroll/records":
        with contextlib.suppress(OSError):
            if gateway.request(path, timeout=STARTING_TIMEOUT)[0] == 200:
                raise Broken(f"{gateway} serves {path} without a login while it starts")
    with contextlib.suppress(OSError):
        with contextlib.closing(Connection(gateway.kafka, timeout=STARTING_TIMEOUT)) as connection:
            response = connection.call("Fetch", 11, **fetch_fields("payroll", 0, 0, isolation=0))
        if response.responses and not fetched_partition(response).error_code:
            raise Broken(f"{gateway} serves a closed topic without a login while it starts")
    if "no-anonymous" in life.features:
        with contextlib.suppress(OSError):
            if accepts_anonymous_device(gateway):
                raise Broken(f"{gateway} accepts a device without a login while it starts")


def accepts_anonymous_device(gateway):
    connect, accepted = b"\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00", b"\x20\x02\x00\x00"
    with socket.create_connection(gateway.mqtt, STARTING_TIMEOUT) as connection:
        connection.sendall(connect)
        return connection.recv(4) == accepted
