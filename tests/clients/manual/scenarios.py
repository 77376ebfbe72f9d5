"""For each page: what it assumes, what the plant does meanwhile, and what must have come of it."""

import json
import re
import shlex
import sys
import time
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import services
from machines import ROOT, Machine, Network, eventually
from reader import Reader, is_shown

TLS = '[mqtt]\nlisten_tls = "0.0.0.0:8883"\n[kafka]\nlisten_tls = "0.0.0.0:9094"\n[http]\nlisten_tls = "0.0.0.0:8443"'
# Only a Kafka client can write the readings of past days.
BACKDATE = """
from confluent_kafka import Producer
producer = Producer({"bootstrap.servers": "127.0.0.1", "security.protocol": "SASL_PLAINTEXT", "sasl.username": "admin",
                     "sasl.mechanism": "SCRAM-SHA-512", "sasl.password": open("admin.password").read().strip()})
for time, value in readings:
    producer.produce("sensors", value, "tele/kühlraum/SENSOR", timestamp=time)
assert producer.flush(100) == 0
"""


def gateway_with_logins(network: Network, listeners: str = TLS) -> Machine:
    """The gateway after the tutorial's first step, with a device `plant` that may publish anything."""
    gateway = network["pump-07"]
    gateway.configure(listeners)
    gateway.run("systemctl start weir; mcookie > admin.password; weir user add admin < admin.password")
    gateway.exports = "export WEIR_USER=admin WEIR_PASSWORD_FILE=~/admin.password\n"
    gateway.run("mcookie > plant.password; weir user add plant < plant.password; weir acl add plant write --mqtt '#'")
    return gateway


def login(user: str) -> str:
    return f'-u {user} -P "$(cat {user}.password)" -V 5 -q 1'


def publish(machine: Machine, topic: str, payload: str, user: str = "plant", options: str = "") -> bool:
    """Returns whether the gateway has accepted the message."""
    done = machine.attempt(f"mosquitto_pub {login(user)} {options} -t '{topic}' -m {shlex.quote(payload)}")
    assert not done.stderr or "not authori" in done.stderr.lower(), done.stderr
    return not done.stderr


def device_with_tls(network: Network) -> Machine:
    laptop = network["laptop"]
    laptop.run("scp root@pump-07:plant.password .; scp root@pump-07:/var/lib/weir/tls/ca.pem .")
    return laptop


def publish_with_tls(laptop: Machine, host: str, payload: str) -> None:
    options = f"-h {host}.local -p 8883 --cafile ca.pem"
    eventually(f"{host} to take {payload}", lambda: publish(laptop, "plant/level", payload, options=options))


def wait_for_readings(gateway: Machine, *payloads: str) -> None:
    stored = lambda: set(gateway.run("weir consume sensors --from-beginning --exit").split())
    eventually(f"{payloads} at {gateway.name}", lambda: stored() >= set(payloads))


def wait_for_copies(gateway: Machine) -> None:
    """Waits until both gateways of a site have as many replicas, and none of them is behind."""

    def are_equal() -> bool:
        status = gateway.run("weir cluster status")
        rows = [line.split() for line in status.splitlines() if " alive " in line]
        assert len(rows) == 2 and rows[0][-3] == rows[1][-3] and rows[0][-1] == rows[1][-1] == "0", status
        return True

    eventually("the copies", are_equal)


def tutorial(reader: Reader, network: Network) -> None:
    for name in ("pump-07", "centre"):
        network[name].run("systemctl start weir")
    reader.follow()
    gateway, centre = network["pump-07"], network["centre"]
    assert not publish(gateway, "plant/oven/temp", "1", "freezer")
    assert gateway.attempt("mosquitto_pub -t plant/freezer/temp -m 1").returncode != 0
    assert centre.attempt("weir acl check pump-07 write --topic pump-08.sensors").stdout.startswith("no")


def devices(reader: Reader, network: Network) -> None:
    gateway = gateway_with_logins(network)
    reader.follow("Shelly")
    writes = {
        "zigbee2mqtt": ["zigbee2mqtt/freezer", "zigbee2mqtt/bridge/state", "homeassistant/sensor/0x1/battery/config"],
        "plug-1": ["tele/plug-1/SENSOR", "stat/plug-1/RESULT", "cmnd/plug-1/POWER", "tasmota/discovery/A4CF12/config"],
        "shelly-1": ["shelly-1/online", "shelly-1/events/rpc", "shellies/announce", "shellies/shelly-1/relay/0",
                     "replies/shelly-1/rpc"],
    }
    reads = {
        "zigbee2mqtt": ["zigbee2mqtt/siren/set", "homeassistant/status"],
        "plug-1": ["cmnd/plug-1/POWER", "cmnd/tasmotas/POWER", "cmnd/DVES_A4CF12_fb/POWER"],
        "shelly-1": ["shelly-1/rpc", "shelly-1/command/switch:0", "shellies/command", "shellies/shelly-1/command"],
    }
    for user, topics in writes.items():
        for topic in topics:
            assert publish(gateway, topic, "1", user), f"{user} cannot write {topic}"
        for topic in ("tele/plug-2/SENSOR", "cmnd/tasmotas/POWER", "shelly-2/rpc", "shellies/command"):
            assert not publish(gateway, topic, "1", user), f"{user} can write {topic}"
        for topic in reads[user]:
            assert publish(gateway, topic, "go", options="-r")
            assert gateway.run(f"mosquitto_sub {login(user)} -i DVES_A4CF12 -t {topic} -C 1") == "go\n"
        assert "denied" in gateway.attempt(f"mosquitto_sub {login(user)} -t 'cmnd/plug-2/#' -E").stderr

    assert publish(gateway, "tele/plug-1/LWT", "Online", "plug-1", "-r")
    will = "--will-topic tele/plug-1/LWT --will-payload Offline --will-retain"
    gateway.spawn(f"mosquitto_sub {login('plug-1')} -c -i DVES_A4CF12 {will} -t 'cmnd/plug-1/#'", "plug.log")
    eventually("the plug to connect", lambda: "go" in (gateway.home / "plug.log").read_text())
    eventually("its reading", lambda: "tele/plug-1/SENSOR" in gateway.run("weir last"))
    reader.follow()
    assert "Bad User Name" in gateway.attempt(f"mosquitto_pub {login('plug-1')} -t tele/plug-1/SENSOR -m 1").stderr
    assert "tele/plug-1/LWT" not in gateway.run("weir device retained")
    eventually("the sensor to go", lambda: "tele/plug-1/SENSOR" not in gateway.run("weir last"))


def alarms(reader: Reader, network: Network) -> None:
    phone = services.ntfy(network["pump-07"])
    gateway = gateway_with_logins(network)
    reader.follow("Notify a phone")
    relay = lambda: gateway.run(f"mosquitto_sub {login('siren')} -t cmnd/siren/POWER -C 1")
    eventually("the relay to get ON", lambda: relay() == "ON\n")
    shown = "/choose-a-long-random-name\n" + reader.shown()
    eventually("the phone", lambda: [message for message in phone if is_shown(message, shown)])
    reader.follow()
    eventually("the relay to get OFF", lambda: relay() == "OFF\n")
    eventually("the all-clear", lambda: any("cleared" in message for message in phone))


def spreadsheet(reader: Reader, network: Network) -> None:
    gateway = gateway_with_logins(network)
    first = datetime.now(ZoneInfo("Europe/Berlin")).replace(hour=0, minute=0) - timedelta(days=3)
    # The step at 24.5 hours belongs to the first day in UTC. The counter is reset after it.
    readings = [
        (int((first + timedelta(hours=hours)).timestamp() * 1000), json.dumps({"ENERGY": {"Total": total}}))
        for hours, total in [(8, 100), (23.5, 104.5), (24.5, 105.5), (36, 2.25)]
    ]
    assert publish(gateway, "tele/kühlraum/LWT", "Online")
    gateway.run(f"{sys.executable} -", f"readings = {readings}\n{BACKDATE}")
    reader.follow()
    text = (gateway.home / "kwh.csv").read_text(encoding="utf-8")
    assert text.startswith("\ufeff"), "Excel needs the byte-order mark"
    days = iter([first, first + timedelta(days=1)])
    assert is_shown(text[1:], re.sub(r"\d{4}-\d\d-\d\d", lambda _: str(next(days).date()), reader.shown())), text


def influxdb(reader: Reader, network: Network) -> None:
    gateway = gateway_with_logins(network)
    services.influxdb(gateway)
    (gateway.home / "influx.password").write_text(services.PASSWORD + "\n")
    assert publish(gateway, "zigbee2mqtt/freezer", '{"temperature": -19}')
    reader.follow()
    rows = lambda: services.influx(gateway, "SELECT sensor, temperature, value FROM readings").get("series", [])
    expected = [["zigbee2mqtt/freezer", -19, None], ["plant/line1/temp", None, 21.5]]
    eventually("both rows", lambda: [row[1:] for series in rows() for row in series["values"]] == expected)


def postgresql(reader: Reader, network: Network) -> None:
    gateway, server = gateway_with_logins(network), network["server"]
    services.install_telegraf(server)
    services.postgresql(server)
    assert publish(gateway, "zigbee2mqtt/freezer", '{"temperature":-19}')
    for binary in (r"\xff\xfe", r"a\x00b"):
        gateway.run(f"printf '{binary}' | mosquitto_pub {login('plant')} -t binary -s")
    assert publish(gateway, "plant/line1/temp", "21.5")
    assert publish(gateway, "tele/plug-1/LWT", "Online")
    reader.follow()

    query = """SELECT DISTINCT value FROM sensors WHERE "mqtt.topic" = 'count'"""
    counted = lambda: set(server.run("psql -XAt -h db.example -U telegraf plant", query).split())
    for number in range(3):
        assert publish(gateway, "count", str(number))
        assert publish(gateway, "empty", "")
        if number == 0:
            gateway.run("systemctl kill weir; systemctl start weir")
        elif number == 1 and reader.telegraf:
            reader.telegraf.kill()
            reader.enter("telegraf --config postgresql.conf")
        eventually(f"row {number}", lambda: counted() == set(map(str, range(number + 1))))


def modbus(reader: Reader, network: Network) -> None:
    gateway, server = gateway_with_logins(network), network["server"]
    services.install_telegraf(server)
    server.spawn(f"{services.CACHE}/pymodbus/bin/python {ROOT}/tests/clients/modbus_pump.py 502", "pump.log")
    eventually("the pump", lambda: server.attempt(": < /dev/tcp/plc.example/502").returncode == 0)
    reader.follow()
    plugins = reader.shown().split("custom,")[1].split()[0].split(",")
    installer = (ROOT / "tests/setup/install").read_text()
    assert all(plugin in installer for plugin in plugins), "the page builds another Telegraf than this one"

    read = lambda: gateway.run("weir consume pumps --from-beginning --exit").split()
    strokes = lambda: {json.loads(line)["strokes"] for line in read()}
    for _ in range(2):
        before = len(strokes())
        gateway.run("systemctl kill weir")
        time.sleep(3)  # The pump is polled several times during this outage.
        gateway.run("systemctl start weir")
        eventually("further readings", lambda: len(strokes()) > before + 4)
    eventually("every stroke", lambda: (found := strokes()) == set(range(1, len(found) + 1)))


def two_gateways(reader: Reader, network: Network) -> None:
    first, second = gateway_with_logins(network, listeners=""), network["pump-08"]
    second.run("systemctl start weir")
    assert publish(first, "plant/level", "before")
    reader.follow()
    laptop = device_with_tls(network)
    publish_with_tls(laptop, "pump-08", "both")
    wait_for_readings(first, "before", "both")
    wait_for_copies(first)
    # A command on either gateway reaches the other, although both advertise 127.0.0.1 without TLS.
    status = first.run("weir cluster status")
    assert "unknown" not in status and "127.0.0.1" not in status, status
    second.exports = first.exports
    (second.home / "admin.password").write_text((first.home / "admin.password").read_text())
    wait_for_readings(second, "before", "both")
    ca = second.run('curl -fsS -u "admin:$(cat admin.password)" http://127.0.0.1:8080/api/v1/ca.pem')
    assert ca == first.run("cat /var/lib/weir/tls/ca.pem")
    second.run("systemctl kill weir")
    publish_with_tls(laptop, "pump-07", "without-second")
    second.run("systemctl start weir")
    first.run("systemctl kill weir")
    publish_with_tls(laptop, "pump-08", "without-first")
    first.run("systemctl start weir")
    wait_for_readings(first, "before", "both", "without-second", "without-first")


def replace_a_card(reader: Reader, network: Network) -> None:
    gateway_with_logins(network)
    laptop = device_with_tls(network)
    publish_with_tls(laptop, "pump-07", "before")
    password = (network["pump-07"].home / "admin.password").read_text()
    exports = network["pump-07"].exports
    reader.follow("Back up one gateway")
    network.destroy("pump-07")
    first = network["pump-07"]
    first.run("systemctl start weir")
    reader.follow("Restore it")
    reader.skip("On the card image")  # tests/tests/board_image follows it
    (first.home / "admin.password").write_text(password)
    first.exports = exports
    publish_with_tls(laptop, "pump-07", "restored")
    wait_for_readings(first, "before", "restored")

    token = first.run("weir cluster invite").strip()
    network["pump-08"].run(f"systemctl start weir; weir cluster join {token}")
    publish_with_tls(laptop, "pump-08", "joined")
    wait_for_readings(first, "joined")
    wait_for_copies(first)
    network.destroy("pump-08")
    network["pump-08"].run("systemctl start weir")
    reader.follow()
    publish_with_tls(laptop, "pump-08", "replaced")
    wait_for_readings(first, "before", "restored", "joined", "replaced")
    wait_for_copies(first)


SCENARIOS = {
    "start/tutorial.md": tutorial,
    "how-to/alarms.md": alarms,
    "how-to/devices.md": devices,
    "how-to/influxdb.md": influxdb,
    "how-to/modbus.md": modbus,
    "how-to/postgresql.md": postgresql,
    "how-to/replace-a-card.md": replace_a_card,
    "how-to/spreadsheet.md": spreadsheet,
    "how-to/two-gateways.md": two_gateways,
}
