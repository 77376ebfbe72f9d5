"""The servers that pages send to. They listen on the switch, and end with the runner's PID namespace."""

import json
import os
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from machines import ROOT, SWITCH, Machine, eventually, on_switch

CACHE = Path(os.environ.get("WEIR_TESTS_CACHE", ROOT / "tests/.cache"))
PASSWORD = "the-database-password"


def ntfy(gateway: Machine) -> list[str]:
    """Stands in for ntfy.sh, with a CA that the gateway trusts. The list grows by each request's path and text."""
    gateway.run(
        "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'\n"
        "$new -subj /CN=public -keyout public.key -out public.pem\n"
        "$new -subj /CN=ntfy.sh -keyout ntfy.key -out ntfy.pem -CA public.pem -CAkey public.key "
        "-addext subjectAltName=DNS:ntfy.sh -addext basicConstraints=CA:FALSE\n"
        "install -D -m 644 public.pem /etc/ssl/certs/ca-certificates.crt"
    )
    messages: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"])).decode()
            messages.append(f"{self.path}\n{self.headers['Title']}\n{body}")
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(gateway.home / "ntfy.pem", gateway.home / "ntfy.key")
    server = ThreadingHTTPServer((SWITCH, 443), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return messages


def influxdb(gateway: Machine) -> None:
    """Starts InfluxDB 1 with logins, the database `plant`, and a user `weir` who may only write to it."""
    data = gateway.home / "influxdb"
    config = gateway.home / "influxdb.conf"
    config.write_text(
        f'reporting-disabled = true\n[meta]\ndir = "{data}/meta"\n[data]\ndir = "{data}/data"\n'
        f'wal-dir = "{data}/wal"\n[http]\nauth-enabled = true\n'
    )
    with open(gateway.home / "influxdb.log", "w") as log:
        subprocess.Popen([CACHE / "databases/usr/bin/influxd", "-config", config], stdout=log, stderr=log)
    eventually("InfluxDB", lambda: influx(gateway, f"CREATE USER root WITH PASSWORD '{PASSWORD}' WITH ALL PRIVILEGES"))
    influx(gateway, f"CREATE DATABASE plant; CREATE USER weir WITH PASSWORD '{PASSWORD}'; GRANT WRITE ON plant TO weir")


def influx(machine: Machine, query: str) -> dict:
    curl = f"curl -fsS -u root:{PASSWORD} 'http://influx.example:8086/query?db=plant' --data-urlencode q@-"
    return json.loads(machine.run(curl, query))["results"][0]


def postgresql(client: Machine) -> None:
    """Starts PostgreSQL with the database `plant`, and leaves its user's password with the client."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    (client.home / "database.password").write_text(PASSWORD)
    # It refuses to run as root, and another user may not reach the checkout. This /run is the runner's own.
    nobody = f"cd /; LC_ALL=C setpriv --reuid 65534 --regid 65534 --clear-groups {programs}"
    on_switch(
        f"mount -t tmpfs tmpfs /run; echo {PASSWORD} > /run/password\n"
        f"{nobody}/initdb -D /run/data --no-sync -E UTF8 -A scram-sha-256 -U telegraf --pwfile /run/password\n"
        "echo host all all samenet scram-sha-256 >> /run/data/pg_hba.conf\n"
        f"{nobody}/postgres -D /run/data -F -h {SWITCH} -k '' -c dynamic_shared_memory_type=mmap "
        f"> '{client.home}/postgres.log' 2>&1 &"
    )
    create = f"PGPASSWORD={PASSWORD} psql -h db.example -U telegraf postgres -c 'CREATE DATABASE plant'"
    eventually("PostgreSQL", lambda: client.run(create))


def install_telegraf(machine: Machine) -> None:
    machine.path("/run/bin/telegraf").symlink_to(CACHE / "telegraf")
