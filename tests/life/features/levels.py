"""An administrator raises the cluster level without waiting for it."""

import json

from ..registry import action, feature
from ..waiting import NotYet, eventually

feature("levels", 0.2)


@action(3, needs="levels")
def raise_level(life):
    life.note("raise the cluster level")

    def level_at(gateway, *options):
        arguments = ["cluster", "status", "--json", *options]
        done = gateway.cli(*arguments, login=life.site.admin, check=False)
        if not done.stdout.startswith("{"):
            raise NotYet(f"{gateway} shows no level: {done.stderr}")
        return json.loads(done.stdout)["level"]

    def attempt():
        highest = level_at(life.some_gateway(), "--raise-level", "--yes")["supported_by_all"]
        for gateway in life.site.running:
            if (level := level_at(gateway)["current"]) != highest:
                raise NotYet(f"{gateway} has the level {level} instead of {highest}")

    eventually(attempt, "Bounded")
