#!/usr/bin/env python3
"""Runs Home Assistant's core with its MQTT integration and one automation.

    home_assistant_core.py FOLDER PORT HTTP_PORT

No other integration is loaded, so it connects only to the broker. The automation publishes the state of a
discovered sensor to `told/boiler`.
"""
import asyncio
import json
import sys
from pathlib import Path

from homeassistant import bootstrap, core, loader

folder, port = Path(sys.argv[1]), int(sys.argv[2])


def status(payload):
    """Retained, as its documentation advises."""
    return {"topic": "homeassistant/status", "payload": payload, "qos": 1, "retain": True}


MOMENT = "2026-01-01T00:00:00+00:00"
ENTRY = {
    "created_at": MOMENT, "modified_at": MOMENT, "data": {"broker": "127.0.0.1", "port": port}, "disabled_by": None,
    "discovery_keys": {}, "domain": "mqtt", "entry_id": "mqtt", "minor_version": 1, "version": 2,
    "options": {"birth_message": status("online"), "will_message": status("offline")},
    "pref_disable_new_entities": False, "pref_disable_polling": False, "source": "user", "subentries": [],
    "title": "Weir", "unique_id": None,
}
CONFIG = {
    "homeassistant": {},
    "http": {"server_host": ["127.0.0.1"], "server_port": int(sys.argv[3])},
    "automation": [{
        "alias": "tell",
        "triggers": [{"trigger": "state", "entity_id": "sensor.boiler"}],
        "actions": [{
            "action": "mqtt.publish",
            "data": {"topic": "told/boiler", "payload": "{{ trigger.to_state.state }}", "qos": 1, "retain": True},
        }],
    }],
}


async def main():
    storage = folder / ".storage"
    storage.mkdir(parents=True, exist_ok=True)
    entries = {"version": 1, "minor_version": 5, "key": "core.config_entries", "data": {"entries": [ENTRY]}}
    (folder / "configuration.yaml").touch()
    (storage / "core.config_entries").write_text(json.dumps(entries))
    bootstrap.DEFAULT_INTEGRATIONS = set()
    hass = core.HomeAssistant(str(folder))
    loader.async_setup(hass)
    hass.config.skip_pip = True
    assert await bootstrap.async_from_config_dict(CONFIG, hass), "it did not start"
    await hass.async_run()


asyncio.run(main())
