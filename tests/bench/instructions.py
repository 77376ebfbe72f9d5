"""Counts the instructions that Weir executes on ARM64, without the kernel's. Unlike timings, the counts hardly vary."""
import functools
import os
import pathlib
import re
import struct
import subprocess

from brokers import CACHE, ROOT, TARGET, Weir
from station import connect_sensor, mqtt_packet
from produce import string
from tools import output

ARM = "aarch64-unknown-linux-gnu"
# The dynamically linked emulator: the static one cannot load plugins.
QEMU = str(CACHE / "qemu-user/usr/bin/qemu-aarch64")
# The request, and how many records it has.
CASES = {
    "Produce, a reading of 100 B": ("reading", 1),
    "Produce, 100 records of 100 B": ("batch", 100),
    "Produce, 1 KB in each of 100 partitions": ("partitions", 100),
    "Fetch of 100 records": ("fetch", 100),
}


@functools.cache
def plugin() -> pathlib.Path:
    """Builds the QEMU plugin that counts."""
    if not os.path.exists(QEMU):
        output([ROOT / "tests/setup/arm", "armv6"])
    release = int(re.search(r"version (\d+)", output([QEMU, "--version"]))[1])
    counter = CACHE / "count.so"
    output(["cc", "-O2", "-shared", "-fPIC", f"-DVERSION={2 if release >= 9 else 1}", "-o", counter,
            ROOT / "tests/bench/count.c"])
    return counter


@functools.cache
def prepare():
    """The plugin, and a program for ARM64 that drives the node alone."""
    os.environ.setdefault("WEIR_CROSS_CACHE", str(CACHE / "cross"))
    output([ROOT / "cross/with", ARM, "cargo", "build", "--quiet", "--release", "--target", ARM, "--manifest-path",
            ROOT / "core/Cargo.toml", "--example", "instructions"], timeout=None)
    return plugin(), TARGET / ARM / "release/examples/instructions"


def count(counter, program, case, times):
    environment = dict(os.environ, QEMU_LD_PREFIX="/usr/aarch64-linux-gnu")
    run = subprocess.run([QEMU, "-plugin", counter, "-d", "plugin", program, case, str(times)],
                         env=environment, capture_output=True, text=True, check=True)
    return int(re.search(r"instructions: (\d+)", run.stderr)[1])


def measure(case, records):
    counter, program = prepare()
    # The start counts in both.
    more, less = (count(counter, program, case, times) for times in (300, 100))
    request = (more - less) / 200
    return {"a request": request, "a record": request / records}


@functools.cache
def packaged() -> list[str]:
    """The command that runs the binary of the packages, or WEIR_BIN_ARM64, and counts its instructions."""
    os.environ.setdefault("WEIR_CROSS_CACHE", str(CACHE / "cross"))
    if not (binary := os.environ.get("WEIR_BIN_ARM64")):
        subprocess.run([ROOT / "cross/build", ARM, "--profile", "dist"], capture_output=True, check=True)
        binary = TARGET / ARM / "dist/weir"
    # The plugin has one counter, so the threads must not run at the same time.
    return ["taskset", "-c", "0", QEMU, "-L", "/usr/aarch64-linux-gnu", "-plugin", str(plugin()),
            "-d", "plugin", str(binary)]


class CountedWeir(Weir):
    def spawn(self, command: list[str], port: int) -> None:
        super().spawn([*packaged(), *command[1:]], port)


def count_publishes(folder: pathlib.Path, publishes: int, in_flight: int) -> int:
    gateway = CountedWeir(folder / "broker", bytes_max="256MiB")
    try:
        gateway.wait_ready()
        bodies = (string(f"sensors/{n:03}/t") + struct.pack(">H", n + 1) + b"x" * 100 for n in range(in_flight))
        packets = b"".join(mqtt_packet(0x32, body) for body in bodies)
        with connect_sensor(gateway.mqtt, "counted") as sensor, sensor.makefile("rb") as acknowledgements:
            for _ in range(publishes // in_flight):
                sensor.sendall(packets)
                if len(acknowledgements.read(4 * in_flight)) < 4 * in_flight:
                    raise RuntimeError("the gateway closed the connection")
        gateway.end()
        return int(re.search(r"instructions: (\d+)", (gateway.folder / "log").read_text())[1])
    finally:
        gateway.stop()


def measure_publishes(folder: pathlib.Path, publishes: int, in_flight: int) -> dict[str, float]:
    more, less = (count_publishes(folder, times * publishes, in_flight) for times in (2, 1))
    return {"a record": (more - less) / publishes}


ROWS = {f"node: {label}": lambda folder, case=case: measure(*case) for label, case in CASES.items()} | {
    "whole gateway: MQTT publish of 100 B to PUBACK, alone":
        functools.partial(measure_publishes, publishes=500, in_flight=1),
    "whole gateway: the same with 100 in flight": functools.partial(measure_publishes, publishes=20_000, in_flight=100),
}
