"""Runs a page of the manual as written, and checks that it does its job. It needs root.

    run.py BINARY FOLDER PAGE [--patience SECONDS]     PAGE is relative to edge-node/docs; FOLDER is empty
    run.py --check                                     checks the comparison, and that no page lacks a scenario

It exits with 77 if this machine has no namespaces for it.
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True

from machines import ROOT, Network, Patience  # noqa: E402
from reader import Reader, is_shown  # noqa: E402
from scenarios import SCENARIOS  # noqa: E402

DOCS = ROOT / "edge-node/docs"
# These have no commands, or tests of their own.
ELSEWHERE = {"concepts", "cloud-brokers", "container", "floating-address", "from-mosquitto", "upgrading"}
# However the first process of a PID namespace ends, the kernel ends all others.
UNSHARE = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--net"]
PROBE = """
ip link add name switch type bridge
ip link add name one type veth peer name other
mount -t tmpfs tmpfs /run
mkdir /run/upper /run/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
"""


def check() -> None:
    assert is_shown("a   12 s\nb\n", "a ... s\nb") and is_shown("a\nb\nc\n", "...\nc")
    for printed, shown in [("a 1 s\nb\n", "a ... s"), ("a 1 min\n", "a ... s"), ("21.55\n", "21.5"), ("", "21.5")]:
        assert not is_shown(printed, shown), (printed, shown)
    pages = [page for part in ("start", "how-to") for page in (DOCS / part).glob("*.md")]
    names = {str(page.relative_to(DOCS)) for page in pages if page.stem not in ELSEWHERE}
    assert names == set(SCENARIOS), f"a page or its scenario is missing: {names ^ set(SCENARIOS)}"
    tests = "".join((ROOT / "tests/tests" / name).read_text() for name in ("manual.rs", "recipes.rs"))
    for name in names:
        assert f'follow("{name}")' in tests, f"no test follows {name}"


def isolate() -> None:
    """Starts this program again in namespaces of its own, under a shell that reaps orphans."""
    if subprocess.run([*UNSHARE, "sh", "-ec", PROBE]).returncode != 0:
        sys.exit(77)
    os.execvp("unshare", [*UNSHARE, "bash", "-c", '"$@"; exit', "init", sys.executable, *sys.argv, "--isolated"])


def main() -> None:
    if sys.argv[1:] == ["--check"]:
        return check()
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("page", choices=SCENARIOS)
    parser.add_argument("--patience", type=float, default=Patience.seconds)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if not arguments.isolated:
        isolate()
    assert os.getppid() == 1, "--isolated is not for use by hand"
    os.umask(0o022)
    Patience.seconds = arguments.patience
    network = Network(arguments.binary.resolve(), arguments.folder.resolve())
    reader = Reader(DOCS / arguments.page, network)
    try:
        SCENARIOS[arguments.page](reader, network)
        assert not reader.blocks and not reader.texts, "the scenario leaves out a part of the page"
    except Exception:
        for log in sorted(network.folder.glob("*/home/*.log")):
            print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-20:], sep="\n", file=sys.stderr)
        raise


if __name__ == "__main__":
    main()
