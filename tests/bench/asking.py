"""Sending summaries and asking for the detail: the monthly cost, the cost of a pull, and the time for an answer.

`summaries` and `pull` count the packets of a gateway with TLS in a network namespace, so they need root.
"""
import contextlib
import json
import pathlib
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator

import link
from brokers import CACHE, HERE, Kafka, Weir
from link import KAFKA_PORTS, CentralKafka, MirroringWeir
from namespaces import CENTRE, Namespace
from produce import string
from station import PERIOD_S, SENSORS, connect_sensor, mqtt_packet
from tools import output, start_packing

HOUR_S, DAY_S = 3_600, 86_400
SITES = 50
# The configuration and the query of the manual's station.
STATION = """
[fleet]
name = "{name}"
interval = "{interval}"
order_keys = "{folder}/key.pub"
orders_may_set = ["read", "logs"]
readable = ["sensors", "hours"]

[[mirror]]
name = "central"
bootstrap = ["{bootstrap}"]
topics = ["hours"]
prefix = "{{site}}."
{more}
"""
HOURS = """CREATE TABLE hours AS SELECT key, MIN(temperature), MAX(temperature), ROUND(AVG(temperature), 2) AS mean
  FROM sensors WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 10 SECONDS) GROUP BY key EMIT FINAL"""
Rows = dict[str, dict[str, float]]


def payloads(kind: str, seed: int = 1) -> Callable[[int], str]:
    """Returns the payloads of a sensor whose value drifts, by their time in milliseconds."""
    draw = random.Random(seed)
    value = draw.uniform(15, 60)

    def payload(ms: int) -> str:
        nonlocal value
        value = min(max(value + draw.uniform(-0.2, 0.2), 10), 99)
        return {"a number": f"{value:.1f}", "JSON of 30 bytes": f'{{"ts":{ms},"v":{value:.2f}}}',
                "the station's JSON": json.dumps({"temperature": round(value, 1), "humidity": draw.randrange(30, 70),
                                                  "battery": 97})}[kind]
    return payload


def fleet(bootstrap: str, folder: pathlib.Path, *words: object) -> str:
    key = [] if words == ("init",) else ["--key", folder / "key"]
    return output([Weir.version[0], "fleet", "--bootstrap", bootstrap, *words, *key])


def prepare(folder: pathlib.Path) -> pathlib.Path:
    folder = folder / "asking"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    output(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key"])
    return folder


@contextlib.contextmanager
def metered_station(folder: pathlib.Path, interval: str) -> Iterator[tuple[Weir, Namespace, Namespace]]:
    with contextlib.ExitStack() as stack:
        centre, own = Namespace(), Namespace()
        stack.callback(centre.close)
        stack.callback(own.close)
        link.certificates(folder)
        with centre.entered():
            output(["ip", "address", "add", CENTRE, "dev", "lo"])
            stack.callback(CentralKafka(folder / "kafka").stop)
            fleet(f"{CENTRE}:{KAFKA_PORTS[False]}", folder, "init")
        own.connect_to(centre, 0)
        more = f'link = "metered"\ntls = true\nca = "{folder}/ca.pem"'
        with own.entered():
            gateway = MirroringWeir(folder / "gateway", STATION.format(
                name="pump-07", interval=interval, folder=folder, bootstrap=f"{CENTRE}:{KAFKA_PORTS[True]}", more=more), "1GiB")
            stack.callback(gateway.stop)
            gateway.wait_ready()
        yield gateway, own, centre


def summaries(folder: pathlib.Path) -> Rows:
    """Measures one whole hour, which has one report and one set of rows."""
    with metered_station(prepare(folder), "1h") as (gateway, own, _), own.entered():
        sensor = connect_sensor(gateway.mqtt, "sensors")
        payload = [payloads("the station's JSON", seed) for seed in range(SENSORS)]
        start, samples = time.monotonic(), []
        marks = [2 * 60 * SENSORS // PERIOD_S, (2 * 60 + HOUR_S) * SENSORS // PERIOD_S]
        for tick in range(marks[1] + 1):
            time.sleep(max(0, start + tick * PERIOD_S / SENSORS - time.monotonic()))
            name = f"plant/line{tick % 8}/sensor{tick % SENSORS:03}"
            sensor.sendall(mqtt_packet(0x30, string(name) + payload[tick % SENSORS](0).encode()))
            if tick == SENSORS:
                output([Weir.version[0], "sql", "--http", f"127.0.0.1:{gateway.http}", HOURS])
            if tick in marks:
                samples.append((own.traffic()[0], gateway.status()["mirror"]["routes"][0]["records"]))
    count, rows = (after - before for before, after in zip(*samples, strict=True))
    if rows != SENSORS:
        raise RuntimeError(f"{rows} rows have arrived in an hour")
    return {"hourly summaries and reports": {"MB a month": count * 30 * 24 / 1e6}}


def store(gateway: Weir, readings: list[tuple[int, str, str]]) -> None:
    command = [CACHE / "venv/bin/python3", HERE / "backdated.py", f"127.0.0.1:{gateway.kafka}"]
    subprocess.run(command, input=json.dumps(readings), text=True, check=True)


def pull(folder: pathlib.Path) -> Rows:
    """Counts everything from before the question is written until its outcome has arrived."""
    folder, kinds, rows = prepare(folder), ["a number", "JSON of 30 bytes", "the station's JSON"], {}
    with metered_station(folder, "30s") as (gateway, own, centre):
        first, jitter = (int(time.time()) - 2 * DAY_S) * 1000, random.Random(2)
        sensors = [(f"plant/line{it % 8}/sensor{it:03}", payloads(kinds[it % 3], it)) for it in range(20)]
        times = [(first + tick * 10_000 + jitter.randrange(50), it) for tick in range(DAY_S // 10) for it in sensors]
        with own.entered():
            store(gateway, [(ms, name, payload(ms)) for ms, (name, payload) in times])
        for kind, (name, _) in zip(kinds, sensors, strict=False):
            words = "pull", "--site", "pump-07", "--since", first, "--sensor", name, "--json"
            with centre.entered():
                ask = lambda *more: json.loads(fleet(f"{CENTRE}:{KAFKA_PORTS[False]}", folder, *words, *more))
                estimate, before = ask("--dry-run")["sites"][0]["details"], own.traffic()[0]
                if (pulled := ask()["sites"][0]["details"])["records"] != DAY_S // 10:
                    raise RuntimeError(f"the pull has copied {pulled}")
            rows[kind] = {"KB": (own.traffic()[0] - before) / 1e3, "--dry-run, KB": estimate["bytes"] / 1e3}
    return rows


def fifty(centre: Kafka) -> Rows:
    """Each site has ten sensors that have reported every minute for a month, and the default interval."""
    folder, bootstrap = prepare(centre.folder), f"127.0.0.1:{centre.kafka}"
    fleet(bootstrap, folder, "init")
    model, payload, now = Weir(folder / "model", bytes_max="256MiB"), payloads("the station's JSON"), int(time.time())
    model.wait_ready()
    start_packing(model)
    minutes = range(now - 30 * DAY_S, now, 60)
    store(model, [(at * 1000, f"plant/line1/sensor{it:03}", payload(0)) for at in minutes for it in range(10)])
    # The index is built once the log is quiet.
    time.sleep(90)
    model.end()
    with contextlib.ExitStack() as stack:
        for number in range(SITES):
            name = f"pump-{number:02}"
            output(["cp", "-a", "--sparse=always", model.folder / "data", folder / name])
            settings = STATION.format(name=name, interval="5m", folder=folder, bootstrap=bootstrap, more="")
            stack.callback(MirroringWeir(folder / f"{name}.run", settings, "256MiB", str(folder / name)).stop)
        time.sleep(30)
        question = ("SELECT key, MIN(temperature), MAX(temperature), COUNT(*) AS n FROM sensors "
                    "WHERE key = 'plant/line1/sensor003' GROUP BY key")
        rows = {}
        for label in "first question", "second question":
            start = time.monotonic()
            lines = fleet(bootstrap, folder, "sql", "--site", "*", "--json", question).splitlines()
            rows[label] = {"s": time.monotonic() - start}
            if [json.loads(line)["n"] for line in lines] != [len(minutes)] * SITES:
                raise RuntimeError(f"the answers are wrong: {lines}")
        return rows
