"""Gateway processes: their configuration, signals, command line and HTTP API."""

import base64
import http.client
import json
import os
import signal
import socket
import subprocess
import urllib.parse

from . import waiting
from .waiting import Broken, NotYet, eventually


class Addresses:
    """Hands out ports on a loopback address that only this process uses.

    No other process can therefore take a port while its gateway restarts.
    """

    def __init__(self):
        pid = os.getpid()
        self.host = f"127.{64 + (pid >> 16)}.{pid >> 8 & 255}.{pid & 255}"
        self._taken = set()

    def take(self):
        while True:
            with socket.socket() as probe:
                probe.bind((self.host, 0))
                address = probe.getsockname()
            if address not in self._taken:
                self._taken.add(address)
                return address


def host_port(address):
    return f"{address[0]}:{address[1]}"


def exchange(address, method, path, body, login, timeout):
    """Returns the status and text of an HTTP response. `body` is (content type, text) or None."""
    headers = {"Content-Type": body[0]} if body else {}
    if login:
        headers["Authorization"] = "Basic " + base64.b64encode(":".join(login).encode()).decode()
    connection = http.client.HTTPConnection(*address, timeout=timeout or waiting.patience)
    try:
        connection.request(method, path, body and body[1], headers)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")
    except http.client.HTTPException as error:
        raise ConnectionError(repr(error)) from None
    finally:
        connection.close()


class Gateway:
    def __init__(self, site, node, addresses):
        self.site = site
        self.node = node
        self.name = f"{site.name}-{node}"
        self.kafka, self.mqtt, self.http, self.peer = (addresses.take() for _ in range(4))
        self.schemas = addresses.take()
        # Its entry in `cluster.voters`, which stays when it becomes a spare with another id.
        self.voter = node, self.peer
        self.data = site.directory / self.name
        self.log = site.directory / f"{self.name}.log"
        self.config = site.directory / f"{self.name}.toml"
        self.process = None
        self.frozen = False
        # The address at which its peers reach it, if that is not `peer`.
        self.relay = None
        # More variables for its process, and the error that they give its clock.
        self.environment = {}
        self.skew_seconds = 0

    def __repr__(self):
        return self.name

    def preload(self, library, **variables):
        """Adds a library, and the variables that it reads, to the gateway's later starts."""
        libraries = f"{self.environment.get('LD_PRELOAD', '')} {library}".strip()
        self.environment |= variables | {"LD_PRELOAD": libraries}

    def write_config(self):
        own = {
            "node": {"id": self.node, "data": str(self.data)},
            "kafka": {"listen": host_port(self.kafka), "auto_create_topics": False},
            "mqtt": {"listen": host_port(self.mqtt)},
            "http": {"listen": host_port(self.http)},
        }
        if len(self.site.gateways) > 1:
            voters = [g.voter_entry() for g in self.site.gateways]
            own["peer"] = {"listen": host_port(self.peer)}
            if self.relay:
                own["peer"]["advertise"] = host_port(self.relay)
            own["cluster"] = {"voters": voters, "secret_file": str(self.site.secret)}
        if "schemas" in self.site.config:
            own["schemas"] = {"listen": host_port(self.schemas)}
        lines = []
        for name in {**own, **self.site.config}:
            shared = self.site.config.get(name, {})
            is_list = isinstance(shared, list)
            for table in shared if is_list else [{**own.get(name, {}), **shared}]:
                lines.append(f"[[{name}]]" if is_list else f"[{name}]")
                lines += [f"{json.dumps(k)} = {json.dumps(v)}" for k, v in table.items()]
        # The gateway may still be reading the file for the previous reload.
        draft = self.config.with_suffix(".new")
        draft.write_text("\n".join(lines) + "\n")
        draft.replace(self.config)

    def voter_entry(self):
        node, peer = self.voter if self.voter[0] != self.node else (self.node, self.peer)
        return f"{node}@{host_port(self.relay or peer)}"

    def launch(self):
        self.write_config()
        with self.log.open("a") as log:
            command = [self.site.weir, "serve", "--config", self.config]
            environment = os.environ | self.environment
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def assert_alive(self):
        if (code := self.process.poll()) is not None:
            last_words = self.log.read_text(errors="replace")[-600:]
            raise Broken(f"{self} exited with {code}:\n{last_words}", "AlwaysStarts")

    def assert_ready(self):
        self.assert_alive()
        try:
            status, _ = self.request("/readyz")
            socket.create_connection(self.mqtt, waiting.patience).close()
        except OSError as error:
            status = error
        if status != 200:
            raise NotYet(f"{self} is not ready: {status}", "AlwaysStarts")

    def freeze(self):
        self.frozen = True
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self):
        self.process.send_signal(signal.SIGCONT)
        self.frozen = False

    def cli(self, *arguments, login=None, stdin="", check=True):
        """Runs a `weir` command against this gateway; `login` is (user, password)."""
        environment = {"WEIR_BOOTSTRAP": host_port(self.kafka), "WEIR_HTTP": host_port(self.http)}
        if login:
            password_file = self.site.directory / "password"
            password_file.write_text(login[1])
            environment |= {"WEIR_USER": login[0], "WEIR_PASSWORD_FILE": str(password_file)}
        words = [str(argument) for argument in arguments]
        try:
            done = subprocess.run(
                [self.site.weir, *words],
                env=os.environ | environment,
                input=stdin,
                capture_output=True,
                text=True,
                timeout=waiting.patience,
            )
        except subprocess.TimeoutExpired:
            raise Broken(f"`weir {' '.join(words)}` does not end") from None
        if check and done.returncode:
            raise Broken(f"`weir {' '.join(words)}` failed: {done.stdout} {done.stderr}")
        return done

    def request(self, path, login=None, form=None, timeout=None):
        """Returns the status and body of a GET request, or of a POST if there is a form."""
        if form is None:
            return exchange(self.http, "GET", path, None, login, timeout)
        body = "application/x-www-form-urlencoded", urllib.parse.urlencode(form)
        return exchange(self.http, "POST", path, body, login, timeout)

    def ask_registry(self, method, path, body=None, login=None, timeout=None):
        """Returns the status and JSON of a request to the schema registry."""
        body = body and ("application/vnd.schemaregistry.v1+json", json.dumps(body))
        status, text = exchange(self.schemas, method, path, body, login, timeout)
        return status, json.loads(text)

    def api(self, path):
        """Returns the JSON of an API route, as the administrator sees it."""
        status, body = self.request(f"/api/v1/{path}", self.site.admin)
        if status != 200:
            raise NotYet(f"{self} answers /api/v1/{path} with {status}: {body:.200}")
        return json.loads(body)


class Site:
    """One gateway or several, with a common configuration."""

    def __init__(self, name, size, weir, directory, addresses):
        self.name = name
        self.weir = weir
        self.directory = directory
        self.gateways = [Gateway(self, node, addresses) for node in range(1, size + 1)]
        # The gateways that are not members at present.
        self.removed = set()
        # TOML tables by name; a list stands for an array of tables.
        self.config = {"flash": {"bytes": "1GiB"}}
        # The administrator's (user, password), once there is one.
        self.admin = None
        self.secret = directory / "secret"
        self.secret.touch(0o600)
        self.secret.write_text("the secret of a site under test\n")

    @property
    def running(self):
        return [g for g in self.gateways if g.process and not g.frozen]

    def start(self, gateways, while_starting=lambda gateway: None):
        """Starts those of the gateways that are down, and waits until all of them are ready."""
        for gateway in gateways:
            if not gateway.process:
                gateway.launch()

        def assert_ready():
            for gateway in gateways:
                while_starting(gateway)
            for gateway in gateways:
                gateway.assert_ready()

        eventually(assert_ready)

    def stop(self, gateways, how):
        for gateway in gateways:
            gateway.assert_alive()
        processes = {gateway: gateway.process for gateway in gateways}
        for gateway, process in processes.items():
            gateway.process = None
            process.send_signal(how)
        for gateway, process in processes.items():
            try:
                code = process.wait(waiting.patience)
            except subprocess.TimeoutExpired:
                raise Broken(f"{gateway} does not stop") from None
            if how == signal.SIGTERM and code != 0:
                raise Broken(f"{gateway} exited with {code} when it was told to stop")

    def reload(self):
        for gateway in self.running:
            gateway.write_config()
            gateway.process.send_signal(signal.SIGHUP)

    def reload_and_wait(self):
        """Reloads one gateway after the other, and returns when all have the new settings."""
        for gateway in self.running:
            gateway.write_config()
            status, body = gateway.request("/api/v1/site/reload", self.admin, form={})
            if status != 200:
                raise Broken(f"{gateway} answers a reload with {status}: {body}")

    def wait_in_sync(self):
        """Waits until every gateway sees all replicas in sync and the whole metadata log."""
        gateways = [gateway for gateway in self.gateways if gateway not in self.removed]

        def assert_in_sync():
            for gateway in gateways:
                redundancy = gateway.api("status").get("redundancy") or {}
                state = gateway.api("site")
                members = (state["quorum"] or {}).get("members", [])
                problems = {
                    "partitions without a leader": state["without_leader"],
                    "partitions out of sync": state["behind"],
                    "fenced gateways": [g["node"] for g in state["gateways"] if g["fenced"]],
                    "missing gateways": len(gateways) - len(state["gateways"]),
                    "missing voters": len(gateways)
                    - sum(m["voter"] and m["lag"] == 0 for m in members),
                    "moving partitions": redundancy.get("moving"),
                    "missing redundancy": not self.removed and redundancy.get("may_fail") != 1,
                }
                if problems := {name: found for name, found in problems.items() if found}:
                    raise NotYet(f"{gateway} reports {problems}")

        if len(self.gateways) > 1:
            eventually(assert_in_sync, "AckedIsDurable")
