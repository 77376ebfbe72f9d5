"""The command line. Each seed runs in a process group of its own, which ends with it."""

import argparse
import contextlib
import faulthandler
import os
import shlex
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from . import features, registry, sabotage, seeds, waiting
from .life import Life
from .month import Month

TRACE_LINES_SHOWN = 25
# The exit code of a life that has reported its own failure.
FAILED = 3


def parse_options():
    def names(text):
        entries = registry.ACTIONS + registry.CHECKERS
        known = {*registry.FEATURES, *(entry.name for entry in entries)}
        if unknown := set(text.split(",")) - known:
            raise argparse.ArgumentTypeError(f"{unknown} is not among {', '.join(sorted(known))}")
        return text.split(",")

    def seed_range(text):
        first, _, last = text.partition("..")
        return range(int(first), int(last or first) + 1)

    def address(text):
        host, port = text.rsplit(":", 1)
        return host, int(port)

    parser = argparse.ArgumentParser(
        "tests/life/run", description="Runs seeded random lives of whole gateways."
    )
    add = parser.add_argument
    add("--weir", required=True, type=os.path.abspath, metavar="BIN", help="the binary to test")
    add("--seeds", "--seed", type=seed_range, default="1", metavar="A..B", help="B is included")
    add("--cover", action="store_true", help="only as many of the seeds as enable all features")
    add("--site", action="store_true", help="three gateways instead of one")
    add("--network", action="store_true", help="a site whose actions are all network faults")
    add("--month", type=int, metavar="DAYS", help="an aged site's ordinary days instead of actions")
    add("--steps", type=int, help="actions per life (default: 50, or 2 with --network)")
    add("--jobs", type=int, default=1, help="lives that run at the same time (default: 1)")
    add("--with", dest="also", type=names, default=[], metavar="A,B", help="features to enable")
    add("--without", type=names, default=[], metavar="A,B", help="features or functions to omit")
    add("--sabotage", choices=sabotage.BY_NAME, metavar="NAME", help="violate a promise on purpose")
    add("--patience", type=int, default=waiting.patience, help="seconds until a wait fails")
    add("--directory", type=Path, help="where lives run and failed ones stay (default: temporary)")
    add("--centre", type=address, metavar="HOST:PORT", help="a Kafka to mirror to, not a Weir")
    add("--link", type=address, metavar="HOST:PORT", help="the free address that it advertises")
    options = parser.parse_args()
    if "network" in options.also:
        parser.error("use --network instead of --with network")
    options.network |= (options.sabotage or "").startswith("LocalFirst")
    options.site |= options.network or bool(options.month)
    if options.steps is None:
        options.steps = 2 if options.network else 50
    if bool(options.centre) != bool(options.link) or options.centre and options.jobs > 1:
        parser.error("--centre and --link go together, and allow only one job")
    if options.cover:
        options.seeds = seeds.covering(options)
    if options.directory:
        options.directory.mkdir(parents=True, exist_ok=True)
    return options


def repeat_command(options, seed):
    words = [str(Path(__file__).with_name("run")), "--weir", options.weir, "--seed", str(seed)]
    words += ["--month", str(options.month)] if options.month else ["--steps", str(options.steps)]
    words += ["--network"] if options.network else ["--site"] if options.site else []
    for flag, names in ("--with", options.also), ("--without", options.without):
        words += [flag, ",".join(names)] if names else []
    words += ["--sabotage", options.sabotage] if options.sabotage else []
    note = "  # the centre was Apache Kafka: see --centre" if options.centre else ""
    return shlex.join(words) + note


def live(options, seed, directory):
    """Runs one life, prints its result, and returns whether it passed."""
    started_at = time.monotonic()
    life = (Month if options.month else Life)(options, seed, directory)
    try:
        life.run()
    except waiting.Broken as broken:
        verdict = f"{broken.promise or 'an operation failed'}: {broken}"
    except Exception:
        verdict = traceback.format_exc()
    else:
        seconds, cpu = time.monotonic() - started_at, sum(os.times()[:4])
        drawn = " ".join(sorted(life.features))
        print(f"seed {seed} passed in {seconds:.0f} s ({cpu:.1f} s of CPU): {drawn}", flush=True)
        return True
    lines = [f"seed {seed} FAILED: {verdict}", *life.trace[-TRACE_LINES_SHOWN:]]
    print("\n    ".join(lines), flush=True)
    return False


def spawn(options, seed, directory):
    if pid := os.fork():
        return pid
    passed = False
    try:
        os.setsid()
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        # librdkafka logs to standard error.
        os.dup2(os.open(directory / "clients.log", os.O_WRONLY | os.O_CREAT), sys.stderr.fileno())
        faulthandler.enable()
        passed = live(options, seed, directory)
    except BaseException:
        traceback.print_exc(file=sys.stdout)
        sys.stdout.flush()
    finally:
        # Client libraries may block in their destructors once the gateways are gone.
        os._exit(0 if passed else FAILED)


def end_process_group(pid):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


def run_all(options):
    """Runs the seeds and returns those that failed."""
    waiting_seeds, running, failed = list(options.seeds), {}, []
    try:
        while waiting_seeds or running:
            if waiting_seeds and len(running) < options.jobs:
                seed = waiting_seeds.pop(0)
                directory = Path(tempfile.mkdtemp(prefix=f"life-{seed}-", dir=options.directory))
                running[spawn(options, seed, directory.absolute())] = seed, directory
                continue
            pid, status = os.wait()
            end_process_group(pid)
            seed, directory = running.pop(pid)
            if status == 0:
                shutil.rmtree(directory, ignore_errors=True)
            else:
                failed.append(seed)
                if os.waitstatus_to_exitcode(status) != FAILED:
                    print(f"seed {seed} FAILED: a client hung or crashed; see clients.log")
                print(f"    logs and data of seed {seed}: {directory}")
                print(f"    repeat with: {repeat_command(options, seed)}", flush=True)
    finally:
        for pid in running:
            end_process_group(pid)
    return sorted(failed)


def main():
    features.load()
    options = parse_options()
    waiting.patience = options.patience
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    # A gateway would read these as configuration.
    for name in [name for name in os.environ if name.startswith("WEIR_") and name != "WEIR_LOG"]:
        del os.environ[name]
    failed = run_all(options)
    count = len(options.seeds)
    print(f"{count - len(failed)} of {count} seeds passed" + f"; failed: {failed}" * bool(failed))
    sys.exit(1 if failed else 0)


main()
