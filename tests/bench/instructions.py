"""Counts the instructions that the node executes on ARM64. Unlike timings on a virtual PC, the counts do not vary."""
import functools
import os
import re
import shutil
import subprocess

from brokers import CACHE, ROOT, TARGET
from tools import output

ARM = "aarch64-unknown-linux-gnu"
# The request, and how many records it has.
CASES = {
    "Produce, a reading of 100 B": ("reading", 1),
    "Produce, 100 records of 100 B": ("batch", 100),
    "Produce, 1 KB in each of 100 partitions": ("partitions", 100),
    "Fetch of 100 records": ("fetch", 100),
}


@functools.cache
def prepare():
    """The program for ARM64, and what counts for QEMU."""
    if not shutil.which("qemu-aarch64"):
        raise RuntimeError("qemu-aarch64 is missing: apt-get install qemu-user")
    release = int(re.search(r"version (\d+)", output(["qemu-aarch64", "--version"]))[1])
    counter = CACHE / "count.so"
    output(["cc", "-O2", "-shared", "-fPIC", f"-DVERSION={2 if release >= 9 else 1}", "-o", counter,
            ROOT / "tests/bench/count.c"])
    os.environ.setdefault("WEIR_CROSS_CACHE", str(CACHE / "cross"))
    output([ROOT / "cross/with", ARM, "cargo", "build", "--quiet", "--release", "--target", ARM, "--manifest-path",
            ROOT / "core/Cargo.toml", "--example", "instructions"])
    return counter, TARGET / ARM / "release/examples/instructions"


def count(counter, program, case, times):
    environment = dict(os.environ, QEMU_LD_PREFIX="/usr/aarch64-linux-gnu")
    run = subprocess.run(["qemu-aarch64", "-plugin", counter, "-d", "plugin", program, case, str(times)],
                         env=environment, capture_output=True, text=True, check=True)
    return int(re.search(r"instructions: (\d+)", run.stderr)[1])


def measure(case, records):
    counter, program = prepare()
    # The start counts in both.
    more, less = (count(counter, program, case, times) for times in (300, 100))
    request = (more - less) / 200
    return {"a request": request, "a record": request / records}


ROWS = {label: lambda folder, case=case: measure(*case) for label, case in CASES.items()}
