"""Compares three gateways with three Kafka nodes: the cost of replication, and the time to replace a failed leader."""
import concurrent.futures
import json
import re
import secrets
import subprocess
import time

from brokers import CACHE, KAFKA_VERSION, Kafka, Weir, free_port
from tools import cost, franz, kafka_tool, spent

NODES = (1, 2, 3)


class Site:
    """Three brokers as one: `kafka` is what franz-go and Kafka's tools take as bootstrap addresses behind a host."""
    nodes = ()

    @property
    def kafka(self):
        return ",127.0.0.1:".join(str(node.kafka) for node in self.nodes)

    @property
    def folder(self):
        return self.nodes[0].folder

    def cpu_s(self):
        return sum(node.cpu_s() for node in self.nodes)

    def stop(self):
        for node in self.nodes:
            node.stop()


class WeirNode(Weir):
    def __init__(self, folder, settings, delay_ms):
        self.settings = settings
        super().__init__(folder, delay_ms, settings)

    def spawn(self, command, port):
        # Nobody is served before the quorum is there: the site waits for all.
        log = open(self.folder / "log", "a")
        self.process = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log, cwd=self.folder)
        self.pid = self.process.pid

    def fail(self):
        self.kill()

    def come_back(self):
        self.spawn(self.command, self.mqtt)
        self.wait_ready()


class WeirSite(Site):
    name = "Weir (sync before ack)"

    def __init__(self, folder, delay_ms=0, settings=()):
        folder.mkdir(parents=True, exist_ok=True)
        secret = folder.parent / "secret"
        secret.write_text(secrets.token_hex(16))
        secret.chmod(0o600)
        self.peers = [free_port() for _ in NODES]
        voters = ", ".join(f'"{node}@127.0.0.1:{peer}"' for node, peer in zip(NODES, self.peers))
        self.nodes = [
            WeirNode(folder / str(node), [
                f"node.id={node}", f"peer.listen=127.0.0.1:{peer}", f"cluster.voters=[{voters}]",
                f"cluster.secret_file={secret}", *settings], delay_ms)
            for node, peer in zip(NODES, self.peers)]
        for node in self.nodes:
            node.wait_ready()


class KafkaNode(Kafka):
    def __init__(self, folder, node, ports, delay_ms, more):
        voters = ",".join(f"{other}@127.0.0.1:{port + 1}" for other, port in zip(NODES, ports))
        port = ports[node - 1]
        self.port = port
        self.properties = (
            f"node.id={node}\ncontroller.quorum.voters={voters}\n"
            "offsets.topic.replication.factor=3\ntransaction.state.log.replication.factor=3\n" + more)
        super().__init__(folder, delay_ms)

    def start(self):
        self.kafka = self.port
        super().start()

    def fail(self):
        self.end("KILL")

    def come_back(self):
        self.start()


class KafkaSite(Site):
    name = f"Kafka {KAFKA_VERSION} as it comes (no sync)"
    more = ""

    def __init__(self, folder, delay_ms=0):
        folder.mkdir(parents=True, exist_ok=True)
        ports = [free_port(2) for _ in NODES]
        # None is ready before two are there.
        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            nodes = [pool.submit(KafkaNode, folder / str(node), node, ports, delay_ms, self.more) for node in NODES]
            self.nodes = [node.result() for node in nodes]


class KafkaSyncSite(KafkaSite):
    name = f"Kafka {KAFKA_VERSION}, flush.messages=1"
    more = "log.flush.interval.messages=1\n"


def create(site, partitions):
    kafka_tool("topics", "--bootstrap-server", f"127.0.0.1:{site.kafka}", "--create", "--topic", "bench",
                     "--partitions", partitions, "--replication-factor", 3, "--config", "min.insync.replicas=2")


def produce(site, records=1_500_000):
    """As fast as it goes; then one record at a time, at 500/s: what a flush on two gateways takes."""
    create(site, 1)
    franz("produce", site, records, 100)
    before = spent(site)
    row = {"records/s": franz("produce", site, records, 100)["per_s"], **cost(site, before, records)}
    franz("e2e", site, 10_000, 100, 2_000)
    got = franz("e2e", site, 2_500, 100, 500)
    return row | {"500/s: p50 ms": got["p50_ms"], "500/s: p99 ms": got["p99_ms"]}


def state(site):
    """What kcat says of the topic's first partition."""
    command = ["kcat", "-b", f"127.0.0.1:{site.kafka}", "-L", "-J", "-t", "bench"]
    said = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    return said["topics"][0]["partitions"][0]


def controller(site):
    said = kafka_tool("metadata-quorum", "--bootstrap-server", f"127.0.0.1:{site.kafka}", "describe", "--status")
    return int(re.search(r"LeaderId:\s+(\d+)", said)[1])


def failover(site, times=5, both=False, backoff_ms=0):
    """The leader's process is killed under 200 records/s; the longest time without an acknowledgement counts. With
    `both` it is the controller's process, too. `backoff_ms` replaces the client's own waits."""
    create(site, 1)
    gaps = []
    for _ in range(times):
        node = state(site)["leader"]
        if both and node != (node := controller(site)):
            move(site, node)
        led_by = site.nodes[node - 1]
        load = subprocess.Popen([CACHE / "gobench", "gap", f"127.0.0.1:{site.kafka}", "bench", "8", "200", str(backoff_ms)],
                                stdout=subprocess.PIPE)
        time.sleep(4)
        led_by.fail()
        gaps.append(json.loads(load.communicate(timeout=120)[0])["gap_ms"])
        led_by.come_back()
        time.sleep(3)
    gaps.sort()
    return {"median ms": gaps[len(gaps) // 2], "worst ms": gaps[-1]}


def move(site, node):
    """Makes a node the first replica of the topic, and its leader."""
    order = [node, *(other for other in NODES if other != node)]
    plan = site.folder.parent / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "bench", "partition": 0, "replicas": order}]}))
    admin = ["--bootstrap-server", f"127.0.0.1:{site.kafka}"]
    kafka_tool("reassign-partitions", *admin, "--reassignment-json-file", plan, "--execute")
    time.sleep(1)
    kafka_tool("leader-election", *admin, "--election-type", "PREFERRED", "--topic", "bench", "--partition", 0)
    while state(site)["leader"] != node:
        time.sleep(0.1)


def catch_up(site, records=1_000_000, size=1024):
    """A follower was away for 1 GiB and comes back, while 500 records/s go on."""
    create(site, 1)
    quiet = franz("e2e", site, 5_000, 100, 500)
    away = site.nodes[state(site)["leader"] % len(NODES)]
    away.fail()
    franz("produce", site, records, size)
    load = subprocess.Popen([CACHE / "gobench", "e2e", f"127.0.0.1:{site.kafka}", "bench", "10000", "100", "500"],
                            stdout=subprocess.PIPE)
    time.sleep(2)
    away.come_back()
    start = time.perf_counter()
    while len(state(site)["isrs"]) < len(NODES):
        time.sleep(0.1)
    taken = time.perf_counter() - start
    busy = json.loads(load.communicate(timeout=300)[0])
    return {"MB/s": records * size / taken / 1e6, "p99 ms meanwhile": busy["p99_ms"], "p99 ms before": quiet["p99_ms"],
            "MiB at most of the one that was away": away.rss_mib("VmHWM")}


def peer_bytes(site):
    """Bytes that the gateways have sent each other so far, without headers."""
    text = subprocess.run(["ss", "-Htin"], capture_output=True, text=True, check=True).stdout
    ports, total, counts = {f":{port}" for port in site.peers}, 0, False
    for line in text.splitlines():
        if not line.startswith((" ", "\t")):
            counts = any(address.endswith(tuple(ports)) for address in line.split()[3:5])
        elif counts:
            total += sum(int(n) for n in re.findall(r"bytes_sent:(\d+)", line))
    return total


def idle(site, seconds=20):
    """100 partitions on all three, and nothing to do."""
    create(site, 100)
    time.sleep(5)
    before, sent = site.cpu_s(), peer_bytes(site) if isinstance(site, WeirSite) else None
    time.sleep(seconds)
    row = {"CPU % a node": (site.cpu_s() - before) * 100 / seconds / 3,
           "MiB a node": max(node.rss_mib() for node in site.nodes)}
    if sent is not None:
        row["bytes/s a pair"] = (peer_bytes(site) - sent) / seconds / 3
    return row


def rows(case, kinds, **arguments):
    def run(kind, delay_ms):
        def measure(folder):
            site = kind(folder / "site", delay_ms)
            try:
                return case(site, **arguments)
            finally:
                site.stop()
        return measure
    return {kind.name + (f", +{delay} ms" if delay else ""): run(kind, delay) for kind, delay in kinds}


PLAIN = [(WeirSite, 0), (KafkaSite, 0)]
ALL = {
    "site": ("Three nodes, replication factor 3, min.insync.replicas=2, acks=all, 100 B", ["records/s", "CPU s/M"],
             rows(produce, [*PLAIN, (KafkaSyncSite, 0), (WeirSite, 10)])),
    "failover": ("The leader is killed under 200 records/s: longest time without an acknowledgement",
                 ["median ms", "worst ms"], rows(failover, PLAIN)),
    "failover-controller": ("The same, and it is the controller, too", ["median ms", "worst ms"],
                            rows(failover, PLAIN, both=True)),
    "failover-prompt": ("As failover-controller, with a client that retries every 100 ms", ["median ms", "worst ms"],
                        rows(failover, PLAIN, both=True, backoff_ms=100)),
    "site-catch-up": ("A gateway that was away for 1 GiB comes back", ["MB/s", "p99 ms meanwhile"], rows(catch_up, PLAIN)),
    "site-idle": ("100 partitions on three nodes, idle", ["CPU % a node", "MiB a node"], rows(idle, PLAIN)),
}
