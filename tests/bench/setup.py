"""Builds the load generators and the sync delay, and installs the other brokers from their registries."""
import os
import shutil
import subprocess
import sys

from brokers import CACHE, ROOT, Mosquitto, Nats, Rumqttd, Weir, available
from device import forget


def step(what, command, done=None, **more):
    if done and (CACHE / done).exists():
        return True
    print(f"  preparing {what} ...", file=sys.stderr, flush=True)
    log = CACHE / "bench-setup.log"
    with open(log, "a") as out:
        code = subprocess.run(command, stdout=out, stderr=out, check=False, **more).returncode
    if code:
        print(f"  {what} is missing from this run: see {log}", file=sys.stderr)
    return code == 0


def install():
    CACHE.mkdir(parents=True, exist_ok=True)
    if not step("what the tests need", [ROOT / "tests/setup/install"]):
        sys.exit("tests/setup/install failed")
    cargo = ["cargo", "build", "--release", "--quiet"]
    packaged = ["cargo", "build", "--profile", "dist", "--quiet"]
    if not os.environ.get("WEIR_BIN") and not step("Weir as the packages have it", packaged, cwd=ROOT):
        sys.exit("cargo build failed")
    step("the load generators", [*cargo, "-p", "weir-tests", "--example", "weir-load", "--example", "weir-retention"], cwd=ROOT)
    for what, name in [("the sync delay", "delay"), ("the generator of large logs", "sparse")]:
        step(what, ["cc", "-O2", "-shared", "-fPIC", "-o", CACHE / f"{name}.so", ROOT / f"tests/bench/{name}.c", "-ldl"])
    peers = CACHE / "peers"
    if shutil.which("go"):
        step("the Kafka load generator", ["go", "build", "-o", CACHE / "gobench", "./bench"],
             cwd=ROOT / "tests/clients/go")
        step("NATS (Go module)", ["go", "install", "github.com/nats-io/nats-server/v2@v2.15.2"],
             done="peers/bin/nats-server", env=dict(os.environ, GOBIN=str(peers / "bin")))
    step("Mosquitto (Debian unstable)", [ROOT / "tests/setup/mosquitto", peers / "mosquitto"],
         done="peers/mosquitto/mosquitto")
    step("rumqttd (crate)", ["cargo", "install", "--quiet", "--root", peers, "rumqttd", "--version", "0.20.0"],
         done="peers/bin/rumqttd")
    # As after a boot: Linux maps a program that was just written in larger pieces, which adds a MiB to its memory.
    for kind in (Weir, Rumqttd, Nats):
        if not available(kind):
            forget(kind.version[0])
    if not available(Mosquitto):
        for file in (peers / "mosquitto/root/usr").rglob("*"):
            if file.is_file() and not file.is_symlink():
                forget(file)
