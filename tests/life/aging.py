"""Builds the data directories of gateways that have run for a year, and keeps them for later lives.

The gateways start a year ago, and their clocks jump forward between rounds of readings until they
are right. The log is then full of packs, and has wrapped. Every reading follows from its offset, so
a checker needs no copy of them.
"""

import contextlib
import fcntl
import hashlib
import json
import mmap
import os
import shutil
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import confluent_kafka

from . import waiting
from .clients.producers import librdkafka_config
from .gateways import Site
from .waiting import Broken, NotYet, eventually, wait_until

PROMISE = "HistoryKept"
DAY_SECONDS = 86_400
YEAR_SECONDS = 365 * DAY_SECONDS
# A small log with many slots, as a large one has.
LOG_MIB, SLOT = 64, "1MiB"
CARD_BYTES = 32 * 10**9
# A site elects its leaders anew after each jump of the clocks, which takes two seconds.
ROUNDS, ROUNDS_OF_A_SITE = 24, 8
# Readings arrive no faster than they are packed, as in a real year. A log that had filled with
# unpacked ones would be half empty once they are packed.
PORTION = 1_000
PACKED_READING_BYTES_MAX, UNPACKED_BYTES_MAX = 560, 2 << 20
# The packer rests for a second after each burst while the log has room, so those may be larger.
EARLY_READINGS, EARLY_UNPACKED_BYTES_MAX = 55_000, 16 << 20
BATCH_BYTES = 200_000
SENSORS = 40
SOURCES = Path(__file__).parents[1] / "clients"
CACHE = Path(tempfile.gettempdir()) / f"weir-aged-{os.getuid()}"


@dataclass(frozen=True)
class Series:
    """A topic with one partition, whose readings are spread evenly over the year."""

    topic: str
    count: int
    # Each reading has this many random bytes, which do not pack, and this many constant fields.
    noise_bytes: int
    fields: int

    def reading(self, offset, began_at):
        """Returns the timestamp in milliseconds, the key and the value."""
        noise = hashlib.shake_128(b"%d" % offset).hexdigest(self.noise_bytes)
        constant = ',"state":"within range"' * self.fields
        value = f'{{"serial":{offset},"frame":"{noise}"{constant}}}'
        # The readings that a life adds belong to the last moment of the year.
        elapsed_ms = YEAR_SECONDS * 1000 * min(offset, self.count) // self.count
        timestamp_ms = began_at * 1000 + elapsed_ms
        return timestamp_ms, f"{self.topic}/{offset % SENSORS}".encode(), value.encode()


# It packs to about a quarter, which is still more than the log holds.
LARGE = Series("old-readings", 90_000, 480, 48)
METER = Series("old-meter", 720, 4, 1)


def install(site, addresses, is_shared=True):
    """Gives the gateways their aged data on SD cards, and returns the description of that data.

    All copies of the shared data have the same cluster id.
    """
    cache = CACHE if is_shared else site.directory / "aged"
    cache.mkdir(0o700, exist_ok=True)
    directory = cache / cache_key(site)
    with (cache / f"{len(site.gateways)}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        description = directory / "description.json"
        if not description.exists():
            forget_old_states(cache, site)
            # A build that fails leaves its logs with the life.
            workshop = site.directory / "aging"
            workshop.mkdir()
            built = build(site, workshop, addresses)
            shutil.rmtree(directory, ignore_errors=True)
            shutil.move(workshop, directory)
            description.write_text(json.dumps(built))
        directory.touch()
        for gateway in site.gateways:
            shutil.copytree(directory / gateway.name, gateway.data)
    pose_as_sd_card(site)
    return SimpleNamespace(**json.loads(description.read_text()))


def cache_key(site):
    binary = os.stat(site.weir)
    recipe = Path(__file__).read_text(), site.weir, binary.st_size, binary.st_mtime_ns
    return f"{len(site.gateways)}-{hashlib.sha256(repr(recipe).encode()).hexdigest()[:16]}"


def forget_old_states(cache, site):
    for directory in cache.glob(f"{len(site.gateways)}-*"):
        if time.time() - directory.stat().st_mtime > 3600:
            shutil.rmtree(directory)


def pose_as_sd_card(site):
    disk = site.directory / "mmcblk0"
    (disk / "device").mkdir(parents=True)
    (disk / "device/type").write_text("SD\n")
    (disk / "size").write_text(f"{CARD_BYTES // 512}\n")
    library = compile_library("sd_card", site.directory)
    for gateway in site.gateways:
        gateway.preload(library, DISK_IN_SYS=str(disk))


def compile_library(name, directory):
    library = directory / f"{name}.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SOURCES / f"{name}.c"], check=True)
    return library


class Clocks:
    """The clocks of some gateways, which are trusted unless they begin behind."""

    def __init__(self, directory, gateways, behind_seconds=0):
        path = directory / "clock-shifts"
        path.write_bytes(bytes(16))
        with path.open("r+b") as file:
            self._shifts = memoryview(mmap.mmap(file.fileno(), 16)).cast("q")
        self._shifts[0] = -behind_seconds
        library = compile_library("moving_clocks", directory)
        for gateway in gateways:
            gateway.preload(library, CLOCK_SHIFTS=str(path))

    def now(self):
        return time.time() + sum(self._shifts)

    def advance(self, seconds):
        self._shifts[1] += seconds


def build(like, directory, addresses):
    site = Site(like.name, len(like.gateways), like.weir, directory, addresses)
    flash = {"bytes": f"{LOG_MIB}MiB", "slot_bytes": SLOT, "keep_until_full": True}
    site.config = {"flash": flash | {"flushes_per_second": "unlimited"}}
    clocks = Clocks(directory, site.gateways, YEAR_SECONDS)
    began_at = int(clocks.now())
    site.start(site.gateways)
    site.wait_in_sync()
    first = site.gateways[0]
    raising = "cluster", "status", "--raise-level", "--yes"
    wait_until(lambda: first.cli(*raising, check=False).returncode == 0, "the level does not rise")
    for series in METER, LARGE:
        first.cli("topic", "create", series.topic, "--partitions", 1)
    rounds = ROUNDS if len(site.gateways) == 1 else ROUNDS_OF_A_SITE
    producer = new_producer(site)
    for done in range(rounds):
        for series in METER, LARGE:
            share = range(series.count * done // rounds, series.count * (done + 1) // rounds)
            for at in range(0, len(share), PORTION):
                produce(producer, series, share[at : at + PORTION], began_at)
                eventually(lambda: assert_packed(site), "Bounded")
        jump(site, clocks, YEAR_SECONDS // rounds)
        site.wait_in_sync()
    producer.close()
    replicas = [stored(gateway, LARGE) for gateway in site.gateways]
    shortest = max(replicas, key=lambda replica: replica["log_start"])
    if not all(replica["log_start"] for replica in replicas):
        raise Broken(f"the log has not wrapped in a year: {replicas}")
    site.stop(site.gateways, signal.SIGTERM)
    return {
        "began_at": began_at,
        "start": shortest["log_start"],
        "bytes_per_reading": shortest["bytes"] / (LARGE.count - shortest["log_start"]),
    }


def new_producer(site):
    settings = {"enable.idempotence": True, "batch.size": BATCH_BYTES, "linger.ms": 20}
    return confluent_kafka.Producer(librdkafka_config(SimpleNamespace(site=site), settings))


def produce(producer, series, offsets, began_at):
    errors = []
    on_delivery = lambda error, _: error and errors.append(error)
    for offset in offsets:
        timestamp_ms, key, value = series.reading(offset, began_at)
        producer.produce(series.topic, value, key, 0, on_delivery, timestamp=timestamp_ms)
    if producer.flush(waiting.patience) or errors:
        raise Broken(f"{series.topic} does not accept the readings: {errors[:1]}", "Bounded")


def jump(site, clocks, seconds):
    """Moves the clocks between two flushes, or else restarts the gateway that was flushing.

    It would take its card to be so slow that a commit should gather records for hours.
    """

    def count_flushes():
        time.sleep(0.05)
        return [gateway.api("status")["log"]["flushes"] for gateway in site.running]

    wait_until(lambda: count_flushes() == count_flushes(), "an idle gateway keeps flushing")
    clocks.advance(seconds)
    if misled := [gateway for gateway in site.running if has_flushed_for_hours(gateway)]:
        site.stop(misled, signal.SIGKILL)
        site.start(misled)


def has_flushed_for_hours(gateway):
    def attempt():
        # A jump also ends the requests that are in progress.
        with contextlib.suppress(OSError):
            return gateway.api("status")
        raise NotYet(f"{gateway} does not serve its status")

    status = eventually(attempt)
    flush_ms = max(status["commit_ms"] or 0, status["log"]["flush_ns_max"] // 10**6)
    return flush_ms > 3_600_000


def assert_packed(site):
    for gateway in site.gateways:
        replica = stored(gateway, LARGE)
        packed_bytes = (replica["log_end"] - replica["log_start"]) * PACKED_READING_BYTES_MAX
        is_early = replica["log_end"] < EARLY_READINGS
        unpacked_bytes_max = EARLY_UNPACKED_BYTES_MAX if is_early else UNPACKED_BYTES_MAX
        if replica["bytes"] > packed_bytes + unpacked_bytes_max:
            raise NotYet(f"{gateway} does not pack {LARGE.topic}: {replica}")


def stored(gateway, series):
    """Returns the gateway's status of its own replica."""
    for topic in gateway.api("status")["topics"]:
        if topic["name"] == series.topic:
            return topic["partitions"][0]
    raise NotYet(f"{gateway} does not know {series.topic}")
