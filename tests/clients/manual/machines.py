"""Machines with the package's configuration, on a network that leads nowhere else.

Each has its own mount, network and host name namespaces, so the ports, paths and names of the manual work literally.
The runner itself is the network's switch, and the host of the services that a page sends to.
"""

import os
import select
import shutil
import subprocess
import termios
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
SWITCH = "10.77.0.1"
NAMES = ["pump-07", "pump-08", "centre", "laptop", "server"]
HOSTS = f"127.0.0.1 localhost plc.example\n{SWITCH} ntfy.sh influx.example db.example\n" + "".join(
    f"10.77.0.{number} {name} {name}.local {name}.example\n" for number, name in enumerate(NAMES, 2)
)
BOOT = """
hostname "$1"
mount -t tmpfs tmpfs /run
mkdir /run/upper /run/work /run/bin
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
cp "$3"/bin/* /run/bin
touch /run/bin/weir
mount --bind "$4" /run/bin/weir
mount --bind "$2/state" /var/lib
mount --bind "$2/home" /srv
mount --bind "$2/../media" /media
rm -rf /etc/hosts /etc/resolv.conf /etc/weir
cp "$2/../hosts" /etc/hosts
sed -i '/^weir:/d' /etc/passwd /etc/group
echo weir:x:64123:64123::/var/lib/weir:/bin/false >> /etc/passwd
echo weir:x:64123: >> /etc/group
install -D -m 644 "$5" /etc/weir/weir.toml
echo up
exec sleep infinity
"""
T = TypeVar("T")


class Patience:
    """How many seconds anything may take. It is long, for a debug build on a busy machine."""

    seconds = 120.0


def eventually(what: str, attempt: Callable[[], T]) -> T:
    """Repeats an attempt until it returns something true without a failed assertion."""
    deadline = time.monotonic() + Patience.seconds
    while True:
        try:
            result = attempt()
            assert result, f"got {result!r}"
            return result
        except AssertionError as error:
            if time.monotonic() > deadline:
                raise AssertionError(f"waited in vain for {what}: {error}") from None
        time.sleep(0.2)


def on_switch(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


class Network:
    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary, self.folder = binary, folder
        self.machines: dict[str, Machine] = {}
        self.boots = 0
        (folder / "media/stick").mkdir(parents=True)
        (folder / "hosts").write_text(HOSTS)
        on_switch(f"ip link set lo up; ip link add name switch address 02:00:00:00:00:01 type bridge; "
                  f"ip address add {SWITCH}/24 dev switch; ip link set switch up")

    def __getitem__(self, name: str) -> "Machine":
        if name not in self.machines:
            self.boots += 1
            self.machines[name] = Machine(self, name)
        return self.machines[name]

    def destroy(self, name: str) -> None:
        """Cuts a gateway's power and throws its card away. The next use of its name is a new machine."""
        machine = self.machines.pop(name)
        machine.run("systemctl kill weir")
        on_switch(f"ip link delete {machine.port}")
        machine.holder.kill()
        machine.holder.wait()
        shutil.rmtree(machine.folder)


class Machine:
    def __init__(self, network: Network, name: str) -> None:
        self.name, self.folder, self.port = name, network.folder / name, f"port{network.boots}"
        self.home = self.folder / "home"
        self.exports = ""
        self.home.mkdir(parents=True)
        (self.folder / "state").mkdir()
        arguments = [name, self.folder, HERE, network.binary, ROOT / "boards/package.d/weir.toml"]
        boot = ["unshare", "--mount", "--net", "--uts", "sh", "-ec", BOOT, "boot", *arguments]
        self.holder = subprocess.Popen(boot, stdout=subprocess.PIPE, text=True)
        assert self.holder.stdout and self.holder.stdout.readline() == "up\n", f"{name} does not boot"
        (self.folder / "pid").write_text(str(self.holder.pid))
        number = NAMES.index(name) + 2
        on_switch(f"ip link add name {self.port} type veth peer name eth0 address 02:00:00:00:00:0{number} "
                  f"netns {self.holder.pid}; ip link set {self.port} master switch up")
        self.run(f"ip link set lo up; ip address add 10.77.0.{number}/24 dev eth0; ip link set eth0 up")

    def path(self, inside: str) -> Path:
        """A file as this machine names it, from its home directory."""
        return Path(f"/proc/{self.holder.pid}/root{Path('/srv', inside)}")

    def shell(self, line: str) -> list[str]:
        variables = ["PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/srv", "LC_ALL=C.UTF-8"]
        variables.append(f"MACHINES={self.folder.parent}")
        bash = ["bash", "--norc", "-eo", "pipefail", "-c", f"cd\n{self.exports}{line}"]
        return ["nsenter", "-t", str(self.holder.pid), "-m", "-n", "-u", "env", "-i", *variables, *bash]

    def attempt(self, line: str, typed: str = "") -> subprocess.CompletedProcess[str]:
        limit = max(Patience.seconds, 30)
        return subprocess.run(self.shell(line), input=typed, capture_output=True, text=True, timeout=limit)

    def run(self, line: str, typed: str = "") -> str:
        done = self.attempt(line, typed)
        assert done.returncode == 0, f"{self.name}$ {line}\n{done.stdout}{done.stderr}exit code {done.returncode}"
        return done.stdout

    def converse(self, line: str, secret: str) -> str:
        """Runs a line in a terminal, and types the secret at each prompt."""
        ours, theirs = os.openpty()
        process = subprocess.Popen(["setsid", "-wc", *self.shell(line)], stdin=theirs, stdout=theirs, stderr=theirs)
        screen, answered, deadline = b"", 0, time.monotonic() + Patience.seconds
        while process.poll() is None or select.select([ours], [], [], 0)[0]:
            assert time.monotonic() < deadline, f"{line} hangs after {screen!r}"
            if select.select([ours], [], [], 0.05)[0]:
                screen += os.read(ours, 4096)
            elif screen[answered:].endswith(b": ") and not termios.tcgetattr(ours)[3] & termios.ECHO:
                os.write(ours, f"{secret}\n".encode())
                answered = len(screen)
        os.close(ours)
        os.close(theirs)
        assert process.returncode == 0, f"{self.name}$ {line}\n{screen.decode()}"
        return screen.decode()

    def spawn(self, line: str, log: str) -> subprocess.Popen[bytes]:
        with open(self.home / log, "ab") as output:
            return subprocess.Popen(self.shell(f"exec {line}"), stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def configure(self, addition: str) -> None:
        """Adds to weir.toml as a person would: the keys of a section that exists go into that section."""
        file = self.path("/etc/weir/weir.toml")
        lines = file.read_text().splitlines()
        place = len(lines)
        for line in addition.splitlines():
            if line.startswith("[") and not line.startswith("[[") and line in lines:
                place = lines.index(line) + 1
                continue
            if line.startswith("["):
                place = len(lines)
            lines.insert(place, line)
            place += 1
        file.write_text("\n".join(lines) + "\n")
