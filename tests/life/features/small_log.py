"""A small log wraps, and the gateway stays within its limits."""

import signal

import confluent_kafka

from .. import aging, waiting
from ..clients.mqtt import MqttClient
from ..clients.producers import librdkafka_config
from ..registry import Event, Moment, action, checker, feature, hook, trouble
from ..waiting import Broken, NotYet
from .faults import recover
from .topics import create_on_gateways
from .trouble import possible

feature("small-log", 0.5)
feature("bulk", 0.6)

MIB = 1 << 20
# The size of the log in MiB, and that of its slots unless it is the default.
LOGS = [(16, None), (24, "512KiB"), (32, None), (32, "1MiB"), (64, None), (64, None)]
# This topic is outside the model. Its records may expire early, which makes room.
BULK = "bulk-yard"
PAYLOAD_BYTES = 100_000
# The budget of the smallest supported board.
MEMORY_BYTES_MAX = 128 * MIB


@hook(Event.CONFIGURE)
def choose_log_size(life):
    life.has_filled_log, life.filled_bytes = False, 0
    life.log_mib, slot = life.random.choice(LOGS) if "small-log" in life.features else (1024, None)
    if "aged" in life.features:
        life.log_mib, slot = aging.LOG_MIB, aging.SLOT
    life.site.config["flash"] = {"bytes": f"{life.log_mib}MiB"}
    if slot:
        life.site.config["flash"]["slot_bytes"] = slot
    if life.seed % 2 or "aged" in life.features:
        # The settings of new packages and cards.
        life.site.config["flash"] |= {"keep_until_full": True, "card_tbw": "auto"}
    # With a fixed name, the gateway would create the topic itself when it starts.
    rule = {"filter": "camera/{name}/#", "topic": "bulk-{name}"}
    life.site.config.setdefault("mqtt.rule", []).append(rule)


@hook(Event.SET_UP, needs="small-log bulk")
def create_bulk_topic(life):
    create_on_gateways(life, BULK, 1, {"retention.ms": 3_600_000})


@action(2, needs="small-log bulk")
def fill_by_kafka(life):
    """While old records can be deleted, a producer is eventually accepted."""
    settings = {"enable.idempotence": True, "batch.size": 2 * PAYLOAD_BYTES, "linger.ms": 0}
    producer = confluent_kafka.Producer(librdkafka_config(life, settings))
    producer.list_topics(BULK, timeout=waiting.patience)
    payload, errors = life.random.randbytes(PAYLOAD_BYTES), []
    for megabyte in range(draw_megabytes(life, "Kafka records")):
        for _ in range(10):
            producer.produce(BULK, payload, on_delivery=lambda error, _: errors.append(error))
        if producer.flush(waiting.patience) or any(errors):
            error = next(filter(None, errors), "no acknowledgement")
            raise Broken(f"the log accepts no more after {megabyte} MB: {error}", "Bounded")
    recover(life)


@action(1, needs="small-log bulk")
def fill_by_retained_messages(life):
    """A few retained messages are replaced so often that compaction must make room."""
    payload = life.random.randbytes(PAYLOAD_BYTES)
    with MqttClient(life.some_gateway(), "camera", life.site.admin) as camera:
        # Each message is stored twice: as a record, and as the retained message.
        for _ in range(draw_megabytes(life, "retained messages")):
            sent = [camera.publish(f"camera/yard/{n}", payload, retain=True) for n in range(5)]
            if not all(camera.result(packet_id) for packet_id in sent):
                raise Broken("a retained message was rejected", "Bounded")
    recover(life)


def draw_megabytes(life, what):
    megabytes = int(life.log_mib * life.random.choice([0.3, 0.7, 1.2]))
    life.note(f"write {megabytes} MB of {what} to a log of {life.log_mib} MiB")
    life.has_filled_log = True
    life.filled_bytes += megabytes * MIB
    return megabytes


@action(0.4, needs="small-log")
def enlarge_log(life):
    life.log_mib += life.random.choice([1, 4, 9])
    life.note(f"enlarge the log to {life.log_mib} MiB")
    life.site.config["flash"]["bytes"] = f"{life.log_mib}MiB"
    life.stop(life.site.gateways, signal.SIGTERM)
    life.start(life.site.gateways)
    recover(life)


@trouble()
def the_log_may_be_short(life):
    if life.has_filled_log:
        yield from possible("DISK BUDGET LOW", "DISK BUDGET SHORT", "FILLING UP")
        yield from possible("OUT OF SPACE", "QUEUE LOSS", "NOT STORED", "NOT RETAINED")


@checker("Bounded")
def a_nearly_empty_log_is_not_short(life):
    if life.has_filled_log:
        return
    for gateway in life.site.running:
        log = gateway.api("status")["log"]
        state = f"{gateway} holds {log['live_bytes']} bytes in a log of {life.log_mib} MiB"
        if log["expired_early_records"] or log["full_refusals"]:
            raise Broken(f"{state}, but has expired records early or rejected a producer")
        if log["pressure"] != "roomy":
            raise NotYet(f"{state}, but reports the pressure {log['pressure']!r}")


@checker("Bounded", Moment.END)
def disk_and_memory_stay_within_their_budgets(life):
    for gateway in life.site.running:
        if (size := (gateway.data / "flash.log").stat().st_size) > life.log_mib * MIB:
            raise Broken(f"the log of {gateway} has {size} bytes, more than {life.log_mib} MiB")
        if (size := gateway.api("status")["process"]["resident_bytes"]) > MEMORY_BYTES_MAX:
            raise Broken(f"{gateway} takes {size // MIB} MiB of memory")
