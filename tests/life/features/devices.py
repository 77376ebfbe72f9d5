"""MQTT devices publish through rules that change, and try to forge their provenance."""

from ..clients.mqtt import MqttClient
from ..registry import Event, Moment, action, checker, feature, hook
from ..waiting import Broken, NotYet, eventually
from .topics import add_to_model, wait_for_partitions

feature("devices", 0.7)
feature("reserved-names", 0.5)

LINES = ["a", "b"]
PARTITIONS = 2
KEYS = ["{topic}", "{line}", "{client_id}"]


@hook(Event.CONFIGURE, needs="devices")
def configure_rule(life):
    life.rule = {"filter": "plant/{line}/#", "partitions": PARTITIONS}
    draw_rule(life)
    life.site.config.setdefault("mqtt.rule", []).append(life.rule)
    life.devices = {}


@action(12, needs="devices", during_outage=True)
def publish(life):
    gateway = life.random.choice(life.site.gateways)
    version, line = life.random.choice([3, 5, 5]), life.random.choice(LINES)
    topic = life.rule["topic"].format(line=line)
    is_new = topic not in life.history.topics
    is_outage = len(life.site.running) < len(life.site.gateways)
    if gateway not in life.site.running or is_new and (is_outage or life.is_amid_fault):
        return
    device = device_at(life, gateway, version)
    # The last message is acknowledged, so the gateway has dealt with those before it.
    levels = [life.random.choice([0, 1, 2]) for _ in range(life.random.choice([0, 2, 9]))]
    levels.append(life.random.choice([1, 2]))
    life.note(f"{device} publishes to {topic} with QoS {levels}")
    sent = [send(life, device, line, qos) for qos in levels]
    for record, qos, packet_id in sent:
        if qos and not device.result(packet_id):
            raise Broken(f"the publish {record} of {device} was rejected")
        record.acked = qos > 0
        record.may_repeat = qos == 1 and life.is_amid_fault
    if is_new:
        add_to_model(life, topic, PARTITIONS)
        wait_for_partitions(life, topic, PARTITIONS)
    is_calm = "site" not in life.features and not life.is_amid_fault
    if is_calm and life.history.topics[topic].keeps_everything and life.chance(0.3):
        publish_unacknowledged(life, device, line)


def publish_unacknowledged(life, device, line):
    """Sends only QoS 0 messages, which are flushed lazily. Consumers must still find them."""
    life.note(f"{device} publishes to line {line} with QoS 0 only")
    for _ in range(life.random.choice([1, 9])):
        record, _, _ = send(life, device, line, 0)
        record.acked = True
    life.check()


def device_at(life, gateway, version):
    """Returns a connected device. It stays at its gateway, where QoS 2 is exactly once."""
    name = f"device-{gateway.voter[0]}-{version}"
    if name not in life.devices:
        life.devices[name] = MqttClient(gateway, name, life.site.admin, version, persistent=True)
    life.devices[name].wait_connected()
    return life.devices[name]


def send(life, device, line, qos):
    retain = qos > 0 and life.chance(0.2)
    # One retained topic per QoS: a QoS 1 message that is sent again after a crash may
    # rightly replace a later QoS 2 message, which is not stored a second time.
    sensor = f"state-{device.client_id}-{qos}" if retain else life.random.choice(["temp", "flow"])
    names = {"line": line, "topic": f"plant/{line}/{sensor}", "client_id": device.client_id}
    record = life.ledger.new_record(
        life.rule["topic"].format(**names),
        key=life.rule["key"].format(**names).encode(),
        padding=life.random.choice([0, 0, 300]),
        is_amid_fault=life.is_amid_fault,
        provenance={"mqtt.topic": names["topic"], "mqtt.client_id": device.client_id},
    )
    record.provenance["mqtt.qos"] = str(qos)
    if life.site.admin and "reserved-names" in life.features:
        record.provenance["mqtt.user"] = life.site.admin[0]
    life.history.unplaced[record.serial] = record
    if retain:
        record.may_be_overtaken = "site" in life.features
        life.history.retained_messages[names["topic"]] = record
    properties = draw_user_properties(life) if device.version == 5 else []
    return record, qos, device.publish(names["topic"], record.value, qos, retain, properties)


def draw_user_properties(life):
    """Returns user properties, most of which have the names of Weir's own headers."""
    choices = [
        ("unit", "bar"),
        ("mqtt.topic", "site/pump/set"),
        ("mqtt.client_id", "control-room"),
        ("mqtt.qos", "0"),
        ("mqtt.user", "boss"),
        ("weir.cluster", life.cluster_header),
        ("weir.offset", "0"),
        ("weir.gap", "forged"),
    ]
    if "reserved-names" not in life.features:
        del choices[1:]
    return life.random.choices(choices, k=life.random.choice([0, 0, 1, 2]))


@action(1.5, needs="devices")
def change_rule(life):
    life.check()
    draw_rule(life)
    life.note(f"reload with the rule {life.rule}")
    devices = [device_at(life, gateway, 5) for gateway in life.site.running]
    before = [len(device.connacks) for device in devices]
    life.site.reload_and_wait()
    for device, count in zip(devices, before):
        if not device.is_connected or len(device.connacks) > count:
            raise Broken(f"a reload has disconnected {device}", "Complete")


def draw_rule(life):
    life.rule["topic"] = life.random.choice(["t-plant-{line}", "t-works-{line}"])
    life.rule["key"] = life.random.choice([key for key in KEYS if key != life.rule.get("key")])


@checker("DeniedEverywhere", needs="devices")
def provenance_cannot_be_forged(life):
    for view in life.survey:
        for stored in view.served.records:
            record = view.records[stored.offset]
            for name, value in record.provenance.items():
                found = [text for key, text in stored.headers if key == name]
                if found != [value.encode()]:
                    raise Broken(f"{record} in {view} has the header {name} = {found}, not {value}")


@checker("AckedIsDurable", Moment.END, needs="devices")
def retained_messages_are_the_latest(life):
    retained = life.history.retained_messages
    expected = {topic: r.value for topic, r in retained.items() if topic.startswith("plant/")}
    with MqttClient(life.some_gateway(), "inspector", life.site.admin) as inspector:
        inspector.subscribe("plant/#")

        def compare():
            found = {message.topic: message.payload for message in list(inspector.messages)}
            if differences := dict(found.items() ^ expected.items()):
                raise NotYet(f"the retained messages of {sorted(differences)} are wrong or missing")

        eventually(compare)
