"""A site shrinks and grows again, replaces a gateway with a spare, and recovers from one survivor.

Each action ends with three gateways at the addresses that clients know.
"""

import signal
import time

from ..registry import Event, action, feature, hook
from ..waiting import NotYet, eventually
from .faults import SIGNALS, empty_card, recover, traffic, write_everywhere
from .trouble import look_for_trouble

feature("resizing", 0.7)

PROMISE = "NoCommittedRecordLostGlobally"
SPARE = 4


@hook(Event.CONFIGURE, needs="site resizing")
def replace_gateways_soon(life):
    # Other actions have longer outages, which must move nothing since there is no spare then.
    life.site.config["cluster"] = {"replace_after": "2s"}


@action(2, needs="site resizing")
def shrink_and_grow(life):
    recover(life)
    leaving = life.random.sample(life.site.gateways, life.random.choice([1, 2, 2]))
    for gateway in leaving:
        life.note(f"remove {gateway}")
        with traffic(life):
            life.some_gateway().cli("cluster", "remove", gateway.node, login=life.site.admin)
        life.stop([gateway], life.random.choice(SIGNALS))
        life.site.removed.add(gateway)
        recover(life)
    carry_on(life)
    for gateway in leaving:
        if life.chance(0.7):
            empty_card(life, gateway)
    grow(life, leaving)


@action(1.5, needs="site resizing")
def replace_with_spare(life):
    """The spare has another id. If it is lost in turn, the configured voter replaces it."""
    recover(life)
    gateway = next((g for g in life.site.gateways if g.node == SPARE), None) or life.some_gateway()
    lost = gateway.node
    life.stop([gateway], signal.SIGKILL)
    empty_card(life, gateway)
    spare = (SPARE, life.addresses.take())
    gateway.node, gateway.peer = gateway.voter if lost == SPARE else spare
    life.saved = None
    life.note(f"gateway {gateway.node} is to replace gateway {lost}")
    with traffic(life):
        life.start([gateway])
        eventually(lambda: assert_one_may_fail(life), PROMISE)
    life.some_gateway().cli("cluster", "remove", lost, login=life.site.admin)
    recover(life)


@action(1.5, needs="site resizing")
def recover_from_one(life):
    """The survivor was in sync, so nothing is lost, but clients are told as after a restore."""
    recover(life)
    life.emit(Event.BACKING_UP)
    life.site.wait_in_sync()
    survivor = life.some_gateway()
    others = [gateway for gateway in life.site.gateways if gateway is not survivor]
    life.stop(life.site.gateways, signal.SIGKILL)
    life.note(f"recover {survivor}")
    # Leader epochs follow the clock, and this test restarts gateways faster than that.
    time.sleep(max(0, life.epoch_second + 1 - time.time()))
    survivor.cli("cluster", "recover", "--data", survivor.data, "--yes")
    for gateway in others:
        empty_card(life, gateway)
    life.site.removed.update(others)
    life.saved = None
    life.emit(Event.CARDS_LOST)
    life.restores += 1
    life.restored_at = time.monotonic()
    life.start([survivor])
    life.emit(Event.RESTORED)
    life.check()
    carry_on(life)
    grow(life, others)


def carry_on(life):
    for _ in range(life.random.randint(1, 3)):
        life.act(during_outage=True)
    write_everywhere(life)
    life.check()
    look_for_trouble(life)


def grow(life, gateways):
    with traffic(life):
        life.start(gateways)
        life.site.removed.clear()
        life.site.wait_in_sync()
    write_everywhere(life)
    life.check()


def assert_one_may_fail(life):
    for gateway in life.site.running:
        redundancy = gateway.api("status").get("redundancy")
        if not redundancy or redundancy["may_fail"] != 1 or redundancy["moving"]:
            raise NotYet(f"{gateway} reports {redundancy}")
