"""An administrator runs `weir doctor` in the data directory of a gateway that is in use."""

import json

from ..registry import action, feature
from ..waiting import Broken

feature("doctor", 0.1)


@action(2, needs="doctor")
def check_board(life):
    gateway = life.some_gateway()
    life.note(f"check the board of {gateway}")
    arguments = ["--data", gateway.data, "--seconds", 1, "--json"]
    # So short a check is never ok, which the exit code says.
    done = gateway.cli("doctor", *arguments, login=life.site.admin, check=False)
    if not done.stdout.startswith("{") or not json.loads(done.stdout)["checks"]["rate"].get("readings"):
        raise Broken(f"`weir doctor` measures no rate: {done.stdout} {done.stderr}")
    if left := list(gateway.data.glob("weir-doctor-*")):
        raise Broken(f"`weir doctor` leaves {left} behind")
