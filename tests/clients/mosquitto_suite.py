"""Runs one script of Mosquitto's own tests against `weir`.

    mosquitto_suite.py WEIR SUITE SCRIPT PORT...

WEIR is the binary, and SUITE is the `test` directory of Mosquitto's source. The script runs in the current
directory, which should be empty. When it tries to start `mosquitto`, a gateway is started instead, with those of
the script's settings that Weir supports. The exit code is the script's.

The scripts compare whole packets byte by byte. Where MQTT gives the broker a choice, equivalent encodings are
also accepted: see `says`.
"""

import importlib.abc
import importlib.machinery
import os
import runpy
import shutil
import signal
import socket
import subprocess
import sys
import time

WEIR, SUITE, SCRIPT = sys.argv[1:4]
PORTS = [int(port) for port in sys.argv[4:]]

# Mosquitto's word: a gateway's. What a packet of the suite says of these is Mosquitto's default.
SETTINGS = {
    "max_connections": "mqtt.connections_max",
    "global_max_connections": "mqtt.connections_max",
    "max_inflight_messages": "mqtt.receive_maximum",
    "max_packet_size": "mqtt.packet_bytes_max",
    "allow_anonymous": "auth.anonymous",
    "listener_allow_anonymous": "auth.anonymous",
    "password_file": "auth.password_file",
    "acl_file": "auth.acl_file",
    "cafile": "tls.client_ca",
    "crlfile": "tls.crl",
    "keyfile": "tls.key",
}
DEFAULTS = {
    "mqtt.packet_bytes_max": "2000000",
    "mqtt.receive_maximum": "20",
    "mqtt.topic_alias_maximum": "10",
}
# What does not change what a script looks at.
IGNORED = {
    "autosave_interval", "autosave_on_changes", "listener", "log_type",
    "max_queued_messages", "persistence", "persistence_file", "per_listener_settings",
    "plugin_opt_flush_period", "port", "sys_interval",
    # A gateway asks for a certificate, and whoever has one is whom it names.
    "require_certificate", "use_identity_as_username", "use_subject_as_username",
}


class Persistence(importlib.abc.Loader):
    """Stands for the module that looks into Mosquitto's database between two runs of the broker."""

    NAME = "persist_weir"

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        def write_config(filename, port, additional_config_entries={}):
            with open(filename, "w") as file:
                file.write(f"listener {port}\nallow_anonymous true\npersistence true\n")
                file.writelines(f"{k} {v}\n" for k, v in additional_config_entries.items())

        def modify(*args, **kwargs):
            sys.exit("the script changes Mosquitto's database")

        module.write_config = write_config
        module.init = lambda port, *args, **kwargs: shutil.rmtree(f"data-{port}", ignore_errors=True)
        module.modify_client = module.modify_base_msgs = modify
        # Everything else checks the database.
        module.__getattr__ = lambda name: lambda *args, **kwargs: 0


class Finder(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name == Persistence.NAME:
            return importlib.machinery.ModuleSpec(name, Persistence())
        return None


def chain(certificate, lines):
    """A file with the certificate and those above it, which Mosquitto finds among the CAs."""
    authorities = [line.partition(" ")[2] for line in lines if line.startswith("cafile ")]
    with open("chain.pem", "w") as whole:
        for path in [certificate, *authorities]:
            with open(path) as part:
                whole.write(part.read())
    return os.path.abspath("chain.pem")


def settings(filename):
    """The gateway's settings for a configuration file, and what its data outlives a run with: the
    name of a file, or nothing."""
    found, lasts = dict(DEFAULTS), None
    with open(filename) as file:
        lines = [line.strip() for line in file if line.strip() and not line.startswith("#")]
    if any(line.split()[0] in ("listener", "port") for line in lines):
        # Mosquitto is closed as soon as it listens to others.
        found["auth.anonymous"] = "false"
    port = None
    for line in lines:
        word, _, value = line.partition(" ")
        if word in ("listener", "port"):
            port = value.split()[0]
        if word == "certfile":
            found["mqtt.listen_tls"] = f"127.0.0.1:{port}"
            found["tls.certificate"] = chain(value, lines)
            continue
        if line == "persistence true" and not lasts:
            lasts = "persistence"
        if word == "persistence_file":
            lasts = value
        if word in SETTINGS:
            found[SETTINGS[word]] = value
        elif line not in IGNORED and word not in IGNORED:
            sys.exit(f"a gateway has no setting for: {line}")
    return found, lasts


brokers = []

# Seconds after which a gateway has read its files again, for which Mosquitto wants a SIGHUP.
REREAD = 1


def ended(broker):
    """Waits for a broker's end; what it printed."""
    broker.wait(20)
    with open("weir.log", "rb") as log:
        return b"", log.read()[-5000:]


def start_broker(filename, cmd=None, port=0, use_conf=False, expect_fail=False, checkhost="localhost",
                 check_port=True, cmd_args=None, **kwargs):
    found, lasts = dict(DEFAULTS), None
    if use_conf or port == 0:
        found, lasts = settings(filename.replace(".py", ".conf"))
    data = f"data-{port}"
    if not lasts or not os.path.exists(lasts):
        shutil.rmtree(data, ignore_errors=True)
    if lasts:
        # A script that takes the file away wants an empty broker.
        open(lasts, "w").close()
    found |= {"mqtt.listen": f"127.0.0.1:{port}", "kafka.listen": "127.0.0.1:0", "http.listen": "",
              "flash.bytes": "64MiB"}
    if found.get("mqtt.listen_tls") == found["mqtt.listen"]:
        found["mqtt.listen"] = "off"
    command = [WEIR, "serve", "--data", data]
    for key, value in found.items():
        command += ["--set", f"{key}={value}"]
    # A pipe that nobody reads would fill.
    with open("weir.log", "ab") as log:
        broker = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=log)
    brokers.append(broker)
    broker.send_signal = lambda what, send=broker.send_signal: (
        time.sleep(REREAD) if what == signal.SIGHUP else send(what))
    broker.communicate = lambda *args, **kwargs: ended(broker)
    until = time.monotonic() + 20
    while check_port and time.monotonic() < until and broker.poll() is None:
        try:
            socket.create_connection((checkhost, port)).close()
            return broker
        except ConnectionRefusedError:
            time.sleep(0.01)
    return broker


def packets(stream):
    """The whole packets that some bytes are; nothing if there is a rest."""
    found = []
    while stream:
        length, at = 0, 1
        while True:
            if at >= len(stream):
                return []
            length |= (stream[at] & 0x7F) << (7 * (at - 1))
            at += 1
            if stream[at - 1] & 0x80 == 0:
                break
        if len(stream) < at + length:
            return []
        found.append(stream[:at + length])
        stream = stream[at + length:]
    return found


def properties(data):
    """MQTT 5's properties at the begin of `data`, each with its value, and what follows them."""
    fixed = {1: 1, 2: 4, 17: 4, 19: 2, 23: 1, 24: 4, 25: 1, 33: 2, 34: 2, 35: 2, 36: 1, 37: 1, 39: 4,
             40: 1, 41: 1, 42: 1}
    # Properties of the suite are shorter than 128 bytes.
    end, at, found = 1 + data[0], 1, []
    while at < end:
        length = fixed.get(data[at])
        if data[at] == 11:
            length = next(n for n in range(1, 5) if data[at + n] < 0x80)
        elif length is None:
            length = 2 + int.from_bytes(data[at + 1:at + 3], "big")
        if data[at] == 38:
            length += 2 + int.from_bytes(data[at + 1 + length:at + 3 + length], "big")
        found.append(data[at:at + 1 + length])
        at += 1 + length
    return found, data[end:]


def publish(packet):
    """A PUBLISH of MQTT 5 whose properties have an order."""
    at = 1 + next(n for n in range(1, 5) if packet[n] < 0x80)
    at += 2 + int.from_bytes(packet[at:at + 2], "big") + (2 if packet[0] & 6 else 0)
    found, payload = properties(packet[at:])
    return packet[:at], sorted(found, key=lambda one: one[0]), payload


# Reasons of PUBACK, PUBREC, PUBREL and PUBCOMP that a broker may give instead of 0: nobody has
# subscribed to a message, and an exchange was over before.
SUCCESS = {4: (0, 0x10), 5: (0, 0x10), 6: (0, 0x92), 7: (0, 0x92)}


# "Bad user name or password", for which Mosquitto says "not authorized".
REFUSED = {4: 5, 0x86: 0x87}


def says(received, expected):
    """Whether two packets say the same to a client. In a CONNACK a broker may say more of itself;
    properties have no order, but for several of a kind."""
    if received == expected:
        return True
    if received[:1] != expected[:1]:
        return False
    kind = expected[0] >> 4
    if kind == 2 and received[3] in REFUSED:
        return received[2] == expected[2] and expected[3] in (received[3], REFUSED[received[3]])
    if kind == 2 and received[3] >= 0x80:
        return received[2:4] == expected[2:4]
    if kind == 2 and len(received) > 4 and len(expected) > 4:
        more, _ = properties(received[4:])
        return received[2:4] == expected[2:4] and all(p in more for p in properties(expected[4:])[0])
    if kind == 3 and len(received) == len(expected):
        try:
            return publish(received) == publish(expected)
        except (IndexError, StopIteration):
            # It is one of MQTT 3.1.1.
            return False
    if kind in SUCCESS:
        def short(packet):
            reason = packet[4] if len(packet) > 4 else 0
            return packet[2:4], 0 if reason in SUCCESS[kind] else reason
        return short(received) == short(expected)
    return False


def receive(sock):
    """The next packet; nothing if none comes."""
    def take(count):
        data = b""
        while len(data) < count:
            more = sock.recv(count - len(data))
            if not more:
                raise BrokenPipeError("the broker closed the connection")
            data += more
        return data

    try:
        head = take(2)
        while head[-1] & 0x80:
            head += take(1)
        return head + take(sum((byte & 0x7F) << (7 * at) for at, byte in enumerate(head[1:])))
    except socket.timeout:
        return b""


# PUBLISH packets that came before an acknowledgement that a script waits for.
early = []


def is_publish(packet):
    return packet[0] >> 4 == 3


def next_packet(sock, expected):
    """The next packet. Messages and acknowledgements to one client have no order between them."""
    kind = expected[0] >> 4 if expected else 0
    for number, (of, packet) in enumerate(early):
        if of is sock and kind == 3:
            return early.pop(number)[1]
    packet = receive(sock)
    while kind in (4, 5, 7, 9) and packet and is_publish(packet):
        early.append((sock, packet))
        packet = receive(sock)
    return packet


def main():
    os.environ["BUILD_ROOT"] = os.path.dirname(SUITE)
    sys.path[:0] = [f"{SUITE}/broker", SUITE]
    sys.meta_path.insert(0, Finder())
    import mosq_test

    def expect_packet(sock, name, expected):
        # Nothing: the connection is to end, which `receive` raises an error for. A broker may say why.
        for packet in packets(expected) or [expected]:
            received = next_packet(sock, packet)
            while packet == b"" and received and received[0] >> 4 in (2, 14):
                received = receive(sock)
            if not says(received, packet) and not mosq_test.packet_matches(name, received, packet):
                raise mosq_test.TestError
        return True

    def receive_unordered(sock, first, second, name):
        for packet in sorted([first, second], key=is_publish):
            expect_packet(sock, name, packet)

    mosq_test.expect_packet = expect_packet
    mosq_test.receive_unordered = receive_unordered
    mosq_test.start_broker = start_broker
    mosq_test.get_port = lambda count=1: PORTS[0] if count == 1 else tuple(PORTS[:count])
    persists = [Persistence.NAME] if os.path.basename(SCRIPT).startswith("15-") else []
    path = f"{SUITE}/broker/{SCRIPT}.py"
    sys.argv = [path, *persists]
    code = None
    try:
        runpy.run_path(path, run_name="__main__")
    except SystemExit as end:
        code = end.code
    finally:
        for broker in brokers:
            broker.kill()
    sys.exit(code or (f"messages that nobody expected: {early}" if early else 0))


if __name__ == "__main__":
    main()
