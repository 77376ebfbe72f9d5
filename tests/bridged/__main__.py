"""Runs seeds in parallel, and keeps the files of those that fail."""

import argparse
import functools
import multiprocessing
import pprint
import shutil
import sys
import tempfile
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .brokers import Mosquitto, Weir
from .checks import DIFFERENCES, Comparison, check_promise, has_queued_qos_0
from .script import FAR, NEAR, Script
from .world import World

MANUAL = Path(__file__).parents[2] / "edge-node/docs/how-to/from-mosquitto.md"
# Mosquitto plays a script again if a race has spoilt its recording. Weir plays only once.
ATTEMPTS = 3


def run_seed(options, seed):
    """Returns the differences that the seed has met, or None if it fails."""
    script, directory = Script(seed), Path(tempfile.mkdtemp(prefix=f"bridged-{seed}-"))
    far = options.mosquitto[seed % len(options.mosquitto)]
    # Mosquitto does not send a discarded message again until it reconnects.
    peers = [] if script.remote == "throttled" else options.mosquitto
    nears = [(Weir, options.weir), *((Mosquitto, program) for program in peers)]

    def play(number):
        kind, program = nears[number]
        for attempt in range(ATTEMPTS):
            world = World(script, kind, {NEAR: program, FAR: far}, directory / f"{number}.{attempt}")
            recording = world.play()
            if kind is Weir or not has_queued_qos_0(script, recording):
                break
        return recording

    try:
        with ThreadPoolExecutor() as pool:
            weir, *others = pool.map(play, range(len(nears)))
        return judge(script, weir, others, directory)
    except Exception:
        print(f"seed {seed} ({script.remote}) fails; see {directory}\n{traceback.format_exc(-3)}", flush=True)
        return None


def judge(script, weir, others, directory):
    used = Counter()
    try:
        check_promise(script, weir)
        for mosquitto in others:
            comparison = Comparison(script)
            comparison.run(mosquitto, weir)
            used.update(comparison.used.keys())
    except AssertionError:
        steps = list(enumerate(zip(script.steps, weir, *others)))
        (directory / "steps").write_text(pprint.pformat(steps, width=400))
        raise
    shutil.rmtree(directory)
    return used


def check_manual():
    section = MANUAL.read_text().split("## Bridges that behave differently")[1].split("\n## ")[0]
    rows = [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("|")]
    assert rows[2:] == DIFFERENCES, f"the manual lists other differences: {rows[2:]}"


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("weir")
    parser.add_argument("mosquitto", nargs="+")
    for name, default in ("--first", 1), ("--count", 7), ("--jobs", 4):
        parser.add_argument(name, type=int, default=default)
    options = parser.parse_args()
    check_manual()
    seeds = range(options.first, options.first + options.count)
    with multiprocessing.Pool(options.jobs, maxtasksperchild=1) as pool:
        results = pool.map(functools.partial(run_seed, options), seeds, chunksize=1)
    passed = [used for used in results if used is not None]
    print(f"{len(passed)} of {len(seeds)} seeds pass")
    for difference, count in sum(passed, Counter()).items():
        print(f"{count:5} runs: {difference}")
    sys.exit(len(passed) < len(seeds))


if __name__ == "__main__":
    main()
