"""An alarm on the level of tanks switches a relay at each gateway, and a table adds up their flow.

Every command names the reading that has caused it. The model is the list of readings: in the end,
all views of a tank must agree with its newest one, in whatever order a merge has stored them.
"""

import json
import time
from collections import Counter

from ..clients.mqtt_wire import MqttConnection
from ..clients.tanks import LEVEL_MAX, RELAY_PREFIX, TOPIC, Command, Level, Relay, Retirement, Tank
from ..registry import Event, Moment, action, checker, feature, hook, trouble
from ..waiting import Broken, NotYet, eventually
from . import local_first
from .queries import PROMISE, results, sql
from .topics import wait_for_partitions
from .trouble import Trouble, assert_shown

# Lives with network faults always have it.
feature("alarms", 0.4)

ALARM, SUMS = "overflow", "flow"
PARTITIONS = 2
WINDOW_MS = 2000
# A crash or a lost connection this soon after a command may cut off its acknowledgement.
ACKNOWLEDGE_SECONDS = 2
# Time for the retained commands to follow a SUBACK.
RETAINED_SECONDS = 2


@hook(Event.CONFIGURE, needs="alarms")
def configure_alarm(life):
    rule = {"filter": f"{TOPIC}/#", "topic": TOPIC, "partitions": PARTITIONS}
    life.site.config.setdefault("mqtt.rule", []).append(rule)
    downlink = {"topic": ALARM, "to": RELAY_PREFIX + "{key}", "retain": True}
    life.site.config.setdefault("mqtt.downlink", []).append(downlink)
    gateways = life.site.gateways
    life.tanks = [Tank(f"fixed-{g.node}", g) for g in gateways] + [Tank("cart"), Tank("truck")]
    life.relays = {g: Relay(f"relay-{g.node}", g) for g in gateways}
    # Readings by serial number.
    life.history.levels = {}
    # For each edition of the alarm, the readings that were over when it was created.
    life.history.over = []


@hook(Event.READY, needs="alarms")
def create_alarm_after_a_past(life):
    wait_for_partitions(life, TOPIC, PARTITIONS)
    connect_relays(life)
    window = f"TUMBLING (SIZE {WINDOW_MS} MILLISECONDS, GRACE PERIOD 1 SECOND)"
    select = f"SELECT plant, SUM(litres) AS litres FROM {TOPIC} WINDOW {window} GROUP BY plant"
    sql(life, f"CREATE TABLE {SUMS} AS {select} EMIT FINAL")
    for tank in life.tanks:
        for is_high in True, False, life.chance(0.5):
            report(life, tank, is_high)
    create_alarm(life)
    eventually(lambda: relays_agree_with_the_newest_readings(life), PROMISE)


@action(1, needs="alarms")
def create_alarm_again(life):
    life.check()
    sql(life, f"DROP STREAM {ALARM}")
    create_alarm(life)
    life.check()


def create_alarm(life):
    levels, over = life.history.levels.values(), life.history.over
    last_low = {it.tank: it.serial for it in levels if not it.is_high}
    over.append({it.serial for it in levels if it.serial <= last_low.get(it.tank, 0)})
    select = f"SELECT key, serial, level, {len(over)} AS edition FROM {TOPIC}"
    sql(life, f"CREATE STREAM {ALARM} AS {select} WHEN level > {LEVEL_MAX} WITH CLEAR")


@action(5, needs="alarms", during_outage=True)
def report_levels(life):
    tanks = [t for t in life.tanks if not t.home or t.home in life.site.running]
    tanks = [t for t in tanks if not (t.home and life.is_amid_fault)]
    for tank in life.random.sample(tanks, life.random.randint(1, 2)):
        for _ in range(1 if life.is_amid_fault else life.random.randint(1, 3)):
            report(life, tank, life.chance(0.5))


@action(1, needs="alarms")
def retire_a_tank(life):
    life.check()
    tank = life.random.choice(life.tanks)
    if not isinstance(newest_levels(life)[tank.name], Retirement):
        retire(life, tank, life.some_gateway())


def retire(life, tank, gateway):
    retirement = Retirement(life.ledger.next_number(), tank.name)
    life.history.levels[retirement.serial] = retirement
    life.note(f"{retirement} goes to {gateway}")
    gateway.cli("retire", tank.name, "--topic", TOPIC, login=life.site.admin)


@hook(Event.UNSTEADY, needs="alarms")
def report_while_the_network_changes(life):
    """QoS 0 does not wait, so these readings meet the start and the end of a cut."""
    for tank in life.tanks:
        if tank.home and tank.is_connected and life.chance(0.5):
            reading = new_reading(life, tank, not last_sent(life, tank).is_high)
            life.note(f"{reading} goes to {tank.home} with QoS 0")
            tank.publish(reading, 0)


@hook(Event.APART, needs="alarms")
def switch_relays_without_the_site(life):
    for gateway in life.lone:
        tank = next(tank for tank in life.tanks if tank.home is gateway)
        for _ in range(life.random.randint(2, 3)):
            report_apart(life, tank, not last_sent(life, tank).is_high, gateway)
        if life.chance(0.5):
            report_apart(life, tank, last_sent(life, tank).is_high, gateway)
    # Each moving tank reports on two sides, in either order.
    moves = []
    for tank in (tank for tank in life.tanks if not tank.home):
        lone = life.random.choice(life.lone)
        other = life.random.choice([g for g in life.site.gateways if g is not lone])
        moves.append((tank, life.random.sample([lone, other], 2)))
    for side in 0, 1:
        time.sleep(local_first.SWITCH_PAUSE_SECONDS * side)
        for tank, gateways in moves:
            is_high = last_sent(life, tank).is_high != life.chance(0.8)
            # The site can retire only a tank that it knows to be in use.
            may_retire = gateways[side] not in life.lone and not retirements(life, tank.name)
            if may_retire and life.chance(0.2):
                retire(life, tank, gateways[side])
            else:
                report_apart(life, tank, is_high, gateways[side])


def report_apart(life, tank, is_high, gateway):
    if gateway not in life.lone:
        return report(life, tank, is_high, gateway)
    relay = life.relays[gateway]
    relay.connect(life.site.admin)
    qos = int("acknowledge-alone" in life.features)
    reading = report(life, tank, is_high, gateway, qos)

    def assert_switched():
        if relay.is_on(tank.name) != is_high:
            last = relay.last_command(tank.name)
            raise NotYet(f"{gateway} is alone and has got {reading}, but its relay is {last}")

    eventually(assert_switched, local_first.PROMISE, local_first.SECONDS_MAX)


def report(life, tank, is_high, gateway=None, qos=1):
    reading = new_reading(life, tank, is_high)

    def attempt():
        if not life.site.running:
            raise NotYet("no gateway runs")
        tank.connect(gateway or tank.home or life.some_gateway(), life.site.admin)
        life.note(f"{reading} goes to {tank.gateway} with QoS {qos}")
        tank.publish(reading, qos)

    eventually(attempt, "AckedIsDurable")
    return reading


def new_reading(life, tank, is_high):
    level = LEVEL_MAX + life.random.randint(1, 20) * (1 if is_high else -1)
    # No two sets of readings have the same sum, but for a rare accident.
    reading = Level(life.ledger.next_number(), tank.name, level, life.random.randrange(10**9))
    life.history.levels[reading.serial] = reading
    return reading


def last_sent(life, tank):
    return next(it for it in list(life.history.levels.values())[::-1] if it.tank == tank.name)


def retirements(life, tank):
    levels = list(life.history.levels.values())
    return [it.serial for it in levels if it.tank == tank and isinstance(it, Retirement)]


@hook(Event.BACKING_UP, needs="alarms site")
def wait_for_windows(life):
    """The backups of a site are taken one after another, so a commit must not fall between them."""
    eventually(lambda: windows_have_every_reading(life), PROMISE)


@hook(Event.RESTORED, needs="alarms")
def reset_relays(life):
    for relay in life.relays.values():
        relay.reset()


@trouble(needs="alarms")
def readings_may_be_late(life):
    if life.faults:
        yield Trouble("QUERY LATE", SUMS, is_certain=False)


def connect_relays(life):
    relays = [life.relays[gateway] for gateway in life.site.running]
    for relay in relays:
        relay.connect(life.site.admin)
    return relays


def stored_levels(life):
    """Returns the stored readings and their timestamps, by partition and offset."""
    found = {}
    for partition in range(PARTITIONS):
        for record in life.kafka.read(TOPIC, partition).records:
            if record.value is not None:
                reading = life.history.levels[json.loads(record.value)["serial"]]
                found[partition, record.offset] = reading, record.timestamp_ms
    return found


def newest_levels(life):
    """Returns each tank's newest reading. One with QoS 0 counts only if it is stored."""
    stored = {reading.serial for reading, _ in stored_levels(life).values()}
    levels = list(life.history.levels.values())
    return {it.tank: it for it in levels if it.is_acked or it.serial in stored}


def live_commands(life, relay):
    """Yields the commands that were not retained. One without a reading gets its retirement."""
    latest = {}
    for command in relay.commands:
        if command.serial is None:
            since = latest.get(command.tank) or 0
            causes = [it for it in retirements(life, command.tank) if it >= since]
            # Without an earlier command, any of them may be the cause.
            if causes and not since:
                continue
            command.serial = min(causes, default=None)
        latest[command.tank] = command.serial
        if not command.arrival.retain:
            yield command


@checker(PROMISE, needs="alarms")
def commands_follow_from_readings_of_the_present(life):
    for relay in life.relays.values():
        for command in live_commands(life, relay):
            reading = life.history.levels.get(command.serial)
            if not reading or (reading.tank, reading.is_high) != (command.tank, command.is_raised):
                raise Broken(f"{relay} is switched {command}, but that is {reading}")
            if command.serial in life.history.over[command.edition - 1]:
                raise Broken(f"{relay} is switched {command}, which is older than the alarm")


@checker(PROMISE, needs="alarms")
def commands_neither_repeat_nor_go_back(life):
    for relay in life.relays.values():
        firsts, latest = {}, {}
        for command in live_commands(life, relay):
            first = firsts.setdefault((command.edition, command.serial), command)
            if first is not command:
                if not may_be_redelivered(life, first.arrival, command.arrival):
                    since = first.arrival.at
                    crashes = [round(at - since, 1) for at in life.crash_times]
                    raise Broken(
                        f"{relay} is switched {command} twice, {command.arrival.at - since:.1f} s "
                        f"apart; counted from the first, the crashes were at {crashes} s"
                    )
                continue
            if before := latest.get((command.edition, command.tank)):
                if before.serial > command.serial:
                    raise Broken(f"{relay} is switched {command} after the newer {before}")
                if is_same_event(life, before, command):
                    raise Broken(f"{relay} is switched {before}, and again {command}")
            latest[command.edition, command.tank] = command


def may_be_redelivered(life, first, again):
    ends = [first.connection.closed_at, *life.crash_times]
    is_cut_off = any(0 <= at - first.at < ACKNOWLEDGE_SECONDS for at in ends)
    return again.connection is not first.connection and is_cut_off


def is_same_event(life, one, other):
    """Both sides of a cut may react to a tank that moves, since neither knows of the other."""
    tank = next(tank for tank in life.tanks if tank.name == one.tank)
    if not tank.home and (life.options.network or {"site", "cuts"} <= life.features):
        return False
    levels = [it for it in life.history.levels.values() if it.tank == one.tank]
    return len({it.is_high for it in levels if one.serial <= it.serial <= other.serial}) == 1


@checker(PROMISE, needs="alarms")
def relays_agree_with_the_newest_readings(life):
    newest = newest_levels(life)
    for relay in connect_relays(life):
        for tank, reading in newest.items():
            if relay.is_on(tank) != reading.is_high:
                last = relay.last_command(tank)
                raise NotYet(f"the last command of {relay} is {last}, but the newest is {reading}")


@checker(PROMISE, needs="alarms")
def the_status_lists_the_raised_alarms(life):
    high = sorted(tank for tank, reading in newest_levels(life).items() if reading.is_high)
    for gateway in life.site.running:
        shown = gateway.api("status")["raised_alarms"]
        raised = [it for it in shown["raised"] if it["query"] == ALARM]
        if not shown["is_known"] or sorted(it["sensor"] for it in raised) != high:
            raise NotYet(f"{high} are high, but the status of {gateway} shows {shown}")
        for alarm in raised:
            reading = life.history.levels[json.loads(alarm["value"])["serial"]]
            if reading.tank != alarm["sensor"] or not reading.is_high:
                raise Broken(f"{gateway} shows {reading} as the cause of {alarm}")


@checker(PROMISE, needs="alarms")
def retained_commands_agree_with_the_newest_readings(life):
    newest = newest_levels(life)
    for gateway in life.site.running:
        retained = retained_commands(life, gateway)
        for tank, reading in newest.items():
            command = retained.get(tank)
            if bool(command and command.is_raised) != reading.is_high:
                raise NotYet(f"{gateway} retains {command}, but the newest is {reading}")


def retained_commands(life, gateway):
    switched = {command.tank for command in life.relays[gateway].commands}
    inbox = []
    connection = MqttConnection(gateway.mqtt, 5, inbox)

    def collect():
        return {it.tank: it for it in map(Command, list(inbox)) if it.arrival.retain}

    try:
        connection.connect(f"panel-{gateway.node}", life.site.admin)
        connection.subscribe(RELAY_PREFIX + "#", 0)
        # An alarm that only a lone gateway has raised may leave nothing retained, which means off.
        deadline = time.monotonic() + RETAINED_SECONDS
        while switched - collect().keys() and time.monotonic() < deadline:
            time.sleep(0.01)
        return collect()
    finally:
        connection.vanish()


@checker(PROMISE, Moment.END, needs="alarms")
def the_latest_values_are_the_newest_readings(life):
    in_use = [it for it in newest_levels(life).values() if not isinstance(it, Retirement)]
    newest = {reading.tank: reading.payload.decode() for reading in in_use}
    for gateway in life.site.running:
        listed = gateway.cli("last", "--topic", TOPIC, "--json", login=life.site.admin).stdout
        by_command = {name: it["value"] for name, it in json.loads(listed).items()}
        by_console = {it[0]: it[1] for it in gateway.api(f"last?filter={TOPIC}/%23")["sensors"]}
        for where, shown in ("`weir last`", by_command), ("the console", by_console):
            if shown != newest:
                raise NotYet(f"{where} of {gateway} shows {shown} instead of {newest}")


@checker(PROMISE, Moment.END, needs="alarms")
def windows_have_every_reading(life):
    """A reading is in the last row of its window, or else it is set aside and reported."""
    aside, expected = set_aside(life), Counter()
    for position, (reading, timestamp_ms) in stored_levels(life).items():
        if position not in aside:
            expected[timestamp_ms - timestamp_ms % WINDOW_MS] += reading.litres
    rows = [row for partition in results(life, SUMS) for row in partition]
    last = {row["WINDOWSTART"]: row["litres"] for row in rows}
    for start in sorted(expected.keys() | last.keys()):
        if last.get(start) != expected.get(start):
            found = [row["litres"] for row in rows if row["WINDOWSTART"] == start]
            raise NotYet(f"the window from {start} has {expected[start]} litres, not {found}")
    statuses = [it for gateway in life.site.running for it in gateway.api("queries")]
    counts = [it["late"] for it in statuses if it["name"] == SUMS and it["runs_here"]]
    if counts != [len(aside)]:
        raise NotYet(f"{len(aside)} readings are set aside, but {SUMS} counts {counts}")
    # Other lives acknowledge losses at random.
    if aside and life.options.network:
        assert_shown(life.site.running, Trouble("QUERY LATE", SUMS))


def set_aside(life):
    topic, found = f"{SUMS}.rejected", set()
    for number in range(len(life.kafka.metadata([topic]).topics[0].partitions)):
        for record in life.kafka.read(topic, number).records:
            headers = dict(record.headers)
            if record.committed:
                found.add((int(headers["weir.query.partition"]), int(headers["weir.query.offset"])))
    return found
