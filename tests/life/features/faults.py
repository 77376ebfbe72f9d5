"""Gateways are restarted, killed and frozen, stay offline for a while, and get empty cards."""

import contextlib
import shutil
import signal
import time

from ..clients.producers import WireProducer
from ..registry import Event, Moment, action, checker, trouble
from ..waiting import Background, Broken
from .producers import new_producer, write
from .topics import trim, trimmable
from .trouble import Trouble, look_for_trouble

SIGNALS = [signal.SIGKILL, signal.SIGKILL, signal.SIGTERM]


@action(4)
def restart(life):
    gateways = one_or_all(life)
    life.stop(gateways, life.random.choice(SIGNALS))
    if len(gateways) > 1 and life.chance(0.5):
        start_without_quorum(life, life.random.choice(gateways))
    life.start(gateways)
    recover(life)


@action(3)
def kill_amid_traffic(life):
    gateways, delay = one_or_all(life), life.random.choice([0, 0.001, 0.003, 0.01, 0.03])
    with traffic(life):
        time.sleep(delay)
        life.stop(gateways, signal.SIGKILL)
        life.start(gateways)
    recover(life)


@action(1)
def freeze(life):
    """A gateway hangs, and later continues as if no time had passed."""
    gateway, seconds = life.some_gateway(), life.random.choice([0.05, 0.5])
    life.note(f"freeze {gateway}")
    life.faults += 1
    gateway.freeze()
    life.crash_times.append(time.monotonic())
    life.emit(Event.FROZEN)
    if "site" in life.features and life.chance(0.7):
        write_everywhere(life)
    with traffic(life):
        time.sleep(seconds)
        life.note(f"thaw {gateway}")
        gateway.thaw()
        life.crash_times.append(time.monotonic())
    recover(life)


@action(3, needs="site")
def outage(life):
    """The site carries on without a gateway, which then returns and leads again."""
    life.check()
    gateway = life.some_gateway()
    life.stop([gateway], life.random.choice(SIGNALS))
    for _ in range(life.random.randint(1, 4)):
        life.act(during_outage=True)
    if life.chance(0.4):
        write_everywhere(life)
        life.check()
        look_for_trouble(life)
        for topic, partition in trimmable(life):
            trim(life, topic, partition, -1)
    if life.chance(0.3):
        empty_card(life, gateway)
    life.start([gateway])
    recover(life)
    life.note("elect the preferred leaders")
    life.some_gateway().cli("cluster", "elect", login=life.site.admin, check=False)
    write_everywhere(life)
    recover(life)


@action(0.7)
def pause(life):
    """Gives retention, compaction and checkpoints time to happen."""
    life.note("pause")
    time.sleep(1.6)
    life.check()


@trouble(needs="site")
def a_gateway_is_down(life):
    if len(life.site.running) < len(life.site.gateways):
        yield Trouble("NO REDUNDANCY")
    if len(life.site.running) + len(life.site.removed) < len(life.site.gateways):
        yield Trouble("UNDER-REPLICATED")
        yield Trouble("GATEWAY OFFLINE")


@checker("AckedIsDurable", Moment.STOPPED, needs="site")
def no_card_is_accused_of_losing_data(life):
    """An empty card is a new store, not one that has lost what it had flushed."""
    for gateway in life.site.gateways:
        for line in gateway.log.read_text(errors="replace").splitlines():
            if "storage loses" in line:
                raise Broken(f"{gateway} has logged: {line}")


@contextlib.contextmanager
def traffic(life):
    """Runs a client's action while the body of the `with` block causes a fault."""
    life.faults += 1
    life.is_amid_fault = True
    with Background(lambda: life.act(during_outage=True)):
        yield
    life.is_amid_fault = False
    life.faults += 1


def one_or_all(life):
    return life.site.gateways if life.chance(0.3) else [life.some_gateway()]


def start_without_quorum(life, gateway):
    life.note(f"start {gateway} ahead of the others")
    gateway.launch()
    for _ in range(5):
        time.sleep(0.1)
        life.run_checkers(Moment.STARTING, gateway)


def empty_card(life, gateway):
    life.note(f"{gateway} gets an empty card")
    shutil.rmtree(gateway.data)
    life.replaced_cards.add(gateway)
    life.has_replaced_card = True


def write_everywhere(life):
    producer = new_producer(life, WireProducer)
    for target in life.history.partitions():
        write(life, producer, target, count=2)


def recover(life):
    life.site.wait_in_sync()
    life.check()
