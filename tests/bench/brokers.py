"""Starts Weir and the brokers it is compared with, each in its own directory, and stops them by process id."""
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import time
import urllib.request

import produce

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CACHE = pathlib.Path(os.environ.get("WEIR_TESTS_CACHE", ROOT / "tests/.cache")).resolve()
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
# The tests use the release that Weir's protocol follows; the benchmarks compare with the newest.
KAFKA_VERSION = os.environ.setdefault("KAFKA_VERSION", "4.4.0")
NEWEST_MOSQUITTO = CACHE / "peers/mosquitto/mosquitto"
TICK = os.sysconf("SC_CLK_TCK")


GIVEN = set()


def free_port(count=1):
    """The first of some neighbouring ports that nobody uses, below those of outgoing connections."""
    while True:
        port = random.randrange(10_000, 32_000)
        ports = set(range(port, port + count))
        if ports & GIVEN:
            continue
        try:
            for neighbour in range(port, port + count):
                with socket.socket() as s:
                    s.bind(("127.0.0.1", neighbour))
            GIVEN.update(ports)
            return port
        except OSError:
            continue


def wait_port(port, alive, seconds=60):
    end = time.time() + seconds
    while time.time() < end:
        with socket.socket() as s:
            if s.connect_ex(("127.0.0.1", port)) == 0:
                return
        if not alive():
            raise RuntimeError("the broker ended at its start")
        time.sleep(0.001)
    raise RuntimeError(f"nobody listens on {port}")


class Broker:
    """A running broker; `delay_ms` is added to each of its syncs."""
    name, kafka, mqtt, ready_s = "", None, None, 0.0
    # What `tests/bench/run` prints of it: where its version comes from, and settings that are not its defaults.
    version, settings_said = (), ""

    def __init__(self, folder, delay_ms=0):
        self.folder = pathlib.Path(folder)
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        self.environment = dict(os.environ)
        if delay_ms:
            self.environment |= {"LD_PRELOAD": str(CACHE / "delay.so"),
                                 "WEIR_SYNC_DELAY_US": str(delay_ms * 1000)}
        self.process, self.pid = None, None

    def spawn(self, command, port):
        log = open(self.folder / "log", "w")
        start = time.perf_counter()
        self.process = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log, cwd=self.folder)
        self.pid = self.process.pid
        try:
            wait_port(port, lambda: self.process.poll() is None)
        except RuntimeError as error:
            said = (self.folder / "log").read_text().strip().splitlines()
            raise RuntimeError(": ".join([str(error), *said[-1:]])) from None
        self.ready_s = time.perf_counter() - start

    def user_and_system_s(self) -> tuple[float, float]:
        with open(f"/proc/{self.pid}/stat") as f:
            fields = f.read().rsplit(") ", 1)[1].split()
        return int(fields[11]) / TICK, int(fields[12]) / TICK

    def cpu_s(self):
        return sum(self.user_and_system_s())

    def stays_quiet(self, seconds: float) -> bool:
        """Waits this long, and returns whether the broker has used under 2% of a core."""
        before = self.cpu_s()
        time.sleep(seconds)
        return self.cpu_s() - before < 0.02 * seconds

    def rss_mib(self, line="VmRSS"):
        with open(f"/proc/{self.pid}/status") as f:
            return next(int(said.split()[1]) for said in f if said.startswith(line)) / 1024

    def end(self):
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def stop(self):
        if self.process:
            self.end()
        self.remove()

    def remove(self):
        """The next broker shall not pay for the blocks that this one frees."""
        shutil.rmtree(self.folder, ignore_errors=True)
        os.sync()


class Weir(Broker):
    name = "Weir (sync before ack)"
    version = (os.environ.get("WEIR_BIN", str(TARGET / "dist/weir")), "--version")
    settings_said = "flash.bytes=4GiB, flash.flushes_per_second=0 (no pause between flushes)"
    flush_setting = "flash.flushes_per_second=0"

    def __init__(self, folder, delay_ms=0, settings=(), bytes_max="4GiB", preload=None, data="data"):
        super().__init__(folder, delay_ms)
        if preload:
            self.environment["LD_PRELOAD"] = str(preload)
        self.kafka, self.mqtt, self.http = free_port(), free_port(), free_port()
        settings = [f"kafka.listen=127.0.0.1:{self.kafka}", f"mqtt.listen=127.0.0.1:{self.mqtt}",
                    f"http.listen=127.0.0.1:{self.http}", f"flash.bytes={bytes_max}", self.flush_setting, *settings]
        command = [self.version[0], "serve", "--data", data]
        for setting in settings:
            command += ["--set", setting]
        self.command = command
        self.spawn(command, self.mqtt)

    def log_cpu_s(self) -> float:
        """The CPU time of the node's thread and the disk's: what a broker that stores nothing does not spend."""
        threads = pathlib.Path(f"/proc/{self.pid}/task")
        names = subprocess.check_output(["ps", "-Lo", "tid=,comm=", str(self.pid)], text=True).splitlines()
        ids = [tid for tid, name in map(str.split, names) if tid == str(self.pid) or name.startswith("disk")]
        return sum(int((threads / tid / "schedstat").read_text().split()[0]) for tid in ids) / 1e9

    def restart(self, between):
        self.end()
        between()
        self.spawn(self.command, self.mqtt)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def wait_ready(self):
        """Until it serves what it has."""
        while self.process.poll() is None:
            try:
                with urllib.request.urlopen(f"http://127.0.0.1:{self.http}/readyz", timeout=10):
                    return
            except OSError:  # nobody listens yet, or the answer is 503
                time.sleep(0.002)
        raise RuntimeError((self.folder / "log").read_text().strip().splitlines()[-1])

    def log(self):
        return self.status()["log"]

    def status(self):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http}/api/v1/status", timeout=10) as answer:
            return json.load(answer)


class WeirOnCard(Weir):
    """As on an SD card, whose wanted life allows so many flushes."""
    name = "Weir, at most 20 flushes/s"
    settings_said = "flash.flushes_per_second=20"
    flush_setting = settings_said


class WeirOld(Weir):
    """Its log has been written all around, so that nothing in it is new to the file system."""
    name = "Weir, log in use"
    settings_said = "flash.bytes=3GiB, all of it written before"

    def __init__(self, folder, delay_ms=0):
        super().__init__(folder, delay_ms, bytes_max="3GiB")
        client, written = produce.Client(self.kafka, "before", 100, 16 << 10, [("retention.bytes", "65536")]), 0
        while written < 3100 << 20:
            written += client.commit()
        client.socket.close()


class Kafka(Broker):
    name = f"Kafka {KAFKA_VERSION} as it comes (no sync)"
    properties = ""
    settings_said = "heap of 1 GiB"

    def __init__(self, folder, delay_ms=0):
        super().__init__(folder)
        self.kafka = free_port(2)  # one for clients, the next for its controller
        extra = self.folder / "extra.properties"
        extra.write_text(self.properties)
        environment = dict(os.environ, KAFKA_PROPS=str(extra), KAFKA_HEAP="-Xms1G -Xmx1G",
                           WEIR_TESTS_CACHE=str(CACHE))
        if delay_ms:
            environment |= {"KAFKA_PRELOAD": str(CACHE / "delay.so"), "WEIR_SYNC_DELAY_US": str(delay_ms * 1000)}
        self.script, self.environment = str(ROOT / "tests/setup/kafka"), environment
        start = time.perf_counter()
        self.start()
        self.ready_s = time.perf_counter() - start

    def start(self):
        command = [self.script, "start", self.folder, str(self.kafka)]
        subprocess.run(command, env=self.environment, check=True)
        self.pid = int((self.folder / "pid").read_text())

    def end(self, how):
        subprocess.run([self.script, "kill", self.folder, how], env=self.environment, check=False)

    def restart(self, between):
        self.end("TERM")
        between()
        self.start()

    def stop(self):
        self.end("KILL")
        self.remove()


class KafkaSync(Kafka):
    name = f"Kafka {KAFKA_VERSION}, flush.messages=1"
    properties = "log.flush.interval.messages=1\n"
    settings_said = "heap of 1 GiB, log.flush.interval.messages=1"


class Mosquitto(Broker):
    name = "Mosquitto (no sync)"
    version = (str(NEWEST_MOSQUITTO), "-h")
    settings_said = "persistence, no limits on what is in flight or queued, set_tcp_nodelay"

    def __init__(self, folder, delay_ms=0):
        super().__init__(folder, delay_ms)
        self.mqtt = free_port()
        (self.folder / "m.conf").write_text(
            f"listener {self.mqtt} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\nmax_inflight_messages 0\n"
            f"max_queued_messages 0\npersistence true\npersistence_location {self.folder}/\nuser root\n")
        self.spawn([self.version[0], "-c", str(self.folder / "m.conf")], self.mqtt)


class Rumqttd(Broker):
    name = "rumqttd (no sync)"
    version = (CACHE / "peers/bin/rumqttd", "--version")
    settings_said = "segments of 100 MiB in memory"

    def __init__(self, folder, delay_ms=0):
        super().__init__(folder, delay_ms)
        self.mqtt = free_port()
        (self.folder / "r.toml").write_text(f"""id = 0
[router]
id = 0
max_connections = 10010
max_outgoing_packet_count = 200
max_segment_size = 104857600
max_segment_count = 10
[v4.1]
name = "v4-1"
listen = "127.0.0.1:{self.mqtt}"
next_connection_delay_ms = 0
[v4.1.connections]
connection_timeout_ms = 60000
max_payload_size = 2097152
max_inflight_count = 500
dynamic_filters = true
""")
        self.spawn([str(CACHE / "peers/bin/rumqttd"), "-c", "r.toml"], self.mqtt)


class Nats(Broker):
    name = "NATS, sync always"
    version = (CACHE / "peers/bin/nats-server", "--version")
    settings_said = "JetStream with sync_interval=always"

    def __init__(self, folder, delay_ms=0):
        super().__init__(folder, delay_ms)
        self.mqtt = free_port()
        # A session has 65,535 pending acknowledgements at most, and a filter that ends in `#` counts twice.
        (self.folder / "n.conf").write_text(f"""server_name: bench
listen: 127.0.0.1:{free_port()}
max_payload: 2MB
jetstream {{ store_dir: "{self.folder}/js", sync_interval: always }}
mqtt {{ listen: "127.0.0.1:{self.mqtt}", max_ack_pending: 32767 }}
""")
        self.spawn([str(CACHE / "peers/bin/nats-server"), "-c", "n.conf"], self.mqtt)


class Baseline(Broker):
    """Not a broker: it shows what receiving, syncing and acknowledging cost on this machine."""
    name = "Baseline (I/O only, sync before ack)"
    pause_ms = 0
    padding = 0

    def __init__(self, folder: pathlib.Path, delay_ms: int = 0) -> None:
        super().__init__(folder, delay_ms)
        self.mqtt = free_port()
        self.spawn([str(TARGET / "release/examples/weir-load"), "baseline", "--addr", f"127.0.0.1:{self.mqtt}",
                    "--pause-ms", str(self.pause_ms), "--padding", str(self.padding)], self.mqtt)


class PaddedBaseline(Baseline):
    """Stores as many bytes as Weir does. Compare the two in the column "bytes written each"."""
    name = "Baseline, storing as many bytes as Weir"
    padding = 63


class PacedBaseline(Baseline):
    """Syncs as often as Weir does for devices that publish occasionally."""
    pause_ms = 15


def available(broker):
    """Why a peer cannot be measured here; None when it can."""
    needed = {Mosquitto: NEWEST_MOSQUITTO, Rumqttd: "peers/bin/rumqttd", Nats: "peers/bin/nats-server"}.get(broker)
    return f"{broker.name}: not built" if needed and not (CACHE / needed).exists() else None


def introduce():
    """A line for each broker that can be measured here: its version, and what is set."""
    for kind in (Weir, WeirOnCard, WeirOld, Kafka, KafkaSync, Mosquitto, Rumqttd, Nats):
        said = ""
        if kind.version and pathlib.Path(kind.version[0]).exists():
            done = subprocess.run([str(part) for part in kind.version], capture_output=True, text=True, check=False)
            said = ((done.stdout or done.stderr).strip().splitlines() or [""])[0] + "; "
        if not available(kind):
            yield f"{kind.name}: {said}{kind.settings_said}"
