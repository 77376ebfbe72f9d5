"""Reloads change limits, rules, downlinks and the source, and no device notices."""

from concurrent.futures import ThreadPoolExecutor

from ..clients.mqtt_wire import Closed
from ..registry import action
from ..waiting import Broken
from .messages import TOPICS, Publisher
from .wills import Will

# No device of a life comes near any of these values.
LIMITS = {
    "connections_max": [3000, 4000],
    "receive_maximum": [900, 1024],
    "topic_alias_maximum": [8, 64],
    "packet_bytes_max": [3_000_000, 4_000_000],
    "session_expiry_max": [86400, 604800],
    "session_queue_seconds": [86400, 604800],
    "sessions_max": [5000, 10000],
}
IDLE_RULE = {"filter": "idle/{line}", "topic": "idle-{line}"}
IDLE_DOWNLINK = {"topic": "idle-*", "to": "idle/{key}"}


@action(4, needs="subscribers")
def reload_under_traffic(life):
    """It counts as no fault, so nothing may be lost or repeated, and no will may be published."""
    life.check()
    wills = [Will(life, gateway) for gateway in life.site.running]
    publisher = Publisher(life)
    packets = [publisher.draw(life.random.choice(TOPICS), 1 + n % 2) for n in range(30)]
    changes = [change_limit, toggle_rule, toggle_downlink]
    changes += [split_downlink] * ("downlink" in life.features)
    changes += [change_source] * ("bridge" in life.features)
    done = [change(life) for change in life.random.sample(changes, life.random.choice([1, 3]))]
    life.note(f"reload while {publisher} publishes: {', '.join(done)}")
    with ThreadPoolExecutor(1) as pool:
        reloading = pool.submit(life.site.reload_and_wait)
        try:
            for packet in packets:
                publisher.connection.publish([packet])
        except Closed:
            raise Broken(f"a reload has disconnected {publisher}", "Complete") from None
        reloading.result()
    for device in [publisher, *(will.device for will in wills)]:
        if not device.connection.is_alive():
            raise Broken(f"a reload has disconnected {device}", "Complete")
        device.finish([])
    for will in wills:
        will.withdraw()
    life.check()


def change_limit(life):
    key = life.random.choice(sorted(LIMITS))
    limits = life.site.config.setdefault("mqtt", {})
    limits[key] = LIMITS[key][limits.get(key) == LIMITS[key][0]]
    return f"{key} = {limits[key]}"


def toggle_rule(life):
    return toggle(life, "mqtt.rule", IDLE_RULE)


def toggle_downlink(life):
    return toggle(life, "mqtt.downlink", IDLE_DOWNLINK)


def split_downlink(life):
    """Moves some topics to another downlink that does the same, or back."""
    return toggle(life, "mqtt.downlink", life.downlink | {"topic": "t-j*"})


def change_source(life):
    """Only this makes the source reconnect, which may repeat a message."""
    (source,) = life.site.config["mqtt.source"]
    source["reconnect_seconds_max"] = 7 - source["reconnect_seconds_max"]
    life.bridge.was_cut = True
    return "another source"


def toggle(life, name, section):
    sections = life.site.config.setdefault(name, [])
    if section in sections:
        sections.remove(section)
        return f"without the {name} {section}"
    sections.insert(0, section)
    return f"with the {name} {section}"
