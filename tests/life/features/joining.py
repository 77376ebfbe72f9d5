"""A gateway with a new card and no settings of its own joins with a token, through power cuts."""

import signal
import subprocess
import time

from ..gateways import host_port
from ..registry import action
from ..waiting import NotYet, eventually
from .faults import empty_card, recover, traffic, write_everywhere


@action(2, needs="site resizing")
def join_with_token(life):
    recover(life)
    gateway = life.some_gateway()
    life.stop([gateway], signal.SIGKILL)
    empty_card(life, gateway)
    life.saved = None
    inviter = life.some_gateway()
    life.note(f"{gateway} joins with a token from {inviter}")

    def invite():
        done = inviter.cli(
            "cluster", "invite", "--replace", gateway.node, login=life.site.admin, check=False
        )
        if done.returncode:
            raise NotYet(done.stderr)
        return done.stdout.strip()

    token = eventually(invite)
    with traffic(life):
        for _ in range(life.random.randint(0, 3)):
            launch_new(gateway, token)
            time.sleep(life.random.uniform(0, 1.5))
            gateway.assert_alive()
            gateway.process.kill()
            gateway.process.wait()
        launch_new(gateway, token)
        eventually(lambda: assert_joined(gateway, inviter), "AlwaysStarts")
        life.site.wait_in_sync()
    # Later actions edit the gateway's own file, which takes over from the site's settings.
    life.stop([gateway], signal.SIGTERM)
    life.start([gateway])
    recover(life)
    write_everywhere(life)
    life.check()


def launch_new(gateway, token):
    """Starts the gateway with nothing but its listeners, the size of its log and the token."""
    config = gateway.site.config
    settings = {
        "node.data": gateway.data,
        "cluster.join": token,
        "peer.advertise": host_port(gateway.relay or gateway.peer),
    }
    # With other slots, the same number of bytes holds another amount of history.
    for key in config["flash"].keys() & {"bytes", "slot_bytes"}:
        settings[f"flash.{key}"] = config["flash"][key]
    for name in ["kafka", "mqtt", "http", "peer"] + ["schemas"] * ("schemas" in config):
        settings[f"{name}.listen"] = host_port(getattr(gateway, name))
    command = [gateway.site.weir, "serve", *(f"--set={key}={it}" for key, it in settings.items())]
    with gateway.log.open("a") as log:
        gateway.process = subprocess.Popen(command, stdout=log, stderr=log)


def assert_joined(gateway, inviter):
    gateway.assert_ready()
    try:
        own, comparison = gateway.api("status"), inviter.api("site/differences")
    except OSError as error:
        raise NotYet(f"{gateway} restarts: {error}") from None
    if own["cluster_id"] != inviter.api("status")["cluster_id"] or own["node"] != gateway.node:
        raise NotYet(f"{gateway} has not joined: {own['join_error']}")
    if comparison["differences"] or comparison["unknown"]:
        raise NotYet(f"the settings differ after the join: {comparison}")
