"""Runs the release workflow's steps in a tagged copy of the source: workflow.py DIRECTORY PAGES_PROGRAM.

The real gh publishes to a local server, which answers the requests of pkg/cmd/release/create in cli/cli. Only the
compilers are replaced, and only amd64 is released.
"""

import json
import os
import shutil
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import yaml

ROOT = Path(__file__).resolve().parents[3]
HOME = Path(sys.argv[1])
SOURCE = HOME / "source"
PREPARE = r"""
ssh-keygen -q -t ed25519 -N '' -C private-comment -f ../key
openssl req -x509 -newkey ed25519 -nodes -subj /CN=mock -addext subjectAltName=IP:127.0.0.1 -keyout ../tls.key -out ../tls.pem
tar -C "$ROOT" --exclude=.cache --exclude=target --exclude='*.xz' --exclude='*.png' -c Cargo.toml Cargo.lock LICENSE \
  .github boards bridge core cross edge-node tests | tar -x
sed -i '/^\[workspace.package\]/,/^\[/s/^version = .*/version = "7.8.9"/' Cargo.toml
sed -i '/^name = "weir-/{n;s/.*/version = "7.8.9"/}' Cargo.lock
printf '%s\r\n' '## 7.8.90' Later. '## 7.8.9' 'See [`[tls]`](security.md#tls).' '## 7.8.8' Earlier. >edge-node/docs/changelog.md
printf '#!/bin/sh\ninstall -D /bin/true "target/$1/$3/weir"\n' >cross/build
printf '#!/bin/sh\n[ "$1" = build ] || exec "$REAL_CARGO" "$@"\nln -s "$PAGES" target/debug/examples/pages\n' >../cargo
chmod +x ../cargo
mkdir -p target/debug/examples
git init -q; git config user.name a; git config user.email a@example.invalid
git add Cargo.toml; git commit -qm a; git tag -am a v7.8.9
"""

release: dict[str, object] = {}
assets: dict[str, bytes] = {}
rejected: set[str] = set()


class GitHub(BaseHTTPRequestHandler):
    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, reply = self.route(body) if self.headers["Authorization"] == "token mock-token" else (401, {})
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(reply).encode())

    do_GET = do_HEAD = do_POST = do_PATCH = do_DELETE = respond

    def route(self, body: bytes) -> tuple[int, object]:
        url = urlsplit(self.path)
        match self.command, url.path.removeprefix("/api/v3/repos/owner/weir"):
            case "POST", "/api/graphql":
                return 200, {"data": {"repository": {"ref": {"id": "tag"}}}}
            case "HEAD", "/releases/tags/v7.8.9" if is_public():
                pass
            case ("POST", "/releases") | ("PATCH", "/releases/1") if not is_public():
                release.update(json.loads(body))
            case "DELETE", "/releases/1":
                release.clear()
            case "POST", "/upload" if not is_public():
                (name,) = parse_qs(url.query)["name"]
                if name in rejected:
                    return 422, {}
                assets[name] = body
            case _:
                return 404, {}
        return 200, {"id": 1, "url": f"{origin}/api/v3/repos/owner/weir/releases/1", "upload_url": origin + "/upload{?name,label}"}


def is_public() -> bool:
    return release.get("draft") is False


def shell(commands: str, failure: str | None = None, **variables: str) -> None:
    done = subprocess.run(["bash", "-ec", commands], cwd=SOURCE, env=environment | variables, capture_output=True, text=True)
    assert (done.returncode == 0) == (failure is None) and (failure or "") in done.stderr, done


def step(name: str, failure: str | None = None, **variables: str) -> None:
    given = {key: secrets[value] for key, value in steps[name].get("env", {}).items()}
    shell(steps[name]["run"], failure, **(given | variables))


server = ThreadingHTTPServer(("127.0.0.1", 0), GitHub)
origin = f"https://127.0.0.1:{server.server_port}"
environment = {key: value for key, value in os.environ.items() if not key.startswith(("GH_", "GITHUB_", "CARGO_TARGET_DIR"))} | {
    "ROOT": str(ROOT),
    "PAGES": sys.argv[2],
    "REAL_CARGO": shutil.which("cargo"),
    "PATH": f"{HOME}:{os.environ['PATH']}",
    "TARGETS": "x86_64-unknown-linux-gnu",
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GITHUB_SERVER_URL": origin,
    "GITHUB_REPOSITORY": "owner/weir",
    "GITHUB_REF_NAME": "v7.8.9",
    "GH_CONFIG_DIR": str(HOME),
    "GH_NO_UPDATE_NOTIFIER": "1",
    "DO_NOT_TRACK": "1",
}
SOURCE.mkdir()
shell(PREPARE)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(HOME / "tls.pem", HOME / "tls.key")
server.socket = tls.wrap_socket(server.socket, server_side=True)
threading.Thread(target=server.serve_forever, daemon=True).start()

key = (HOME / "key").read_text()
secrets = {"${{ secrets.RELEASE_KEY }}": key.strip().replace("\n", "\r\n"), "${{ github.token }}": "mock-token"}
workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
steps = {it["run"].split()[-1]: it for it in workflow["jobs"]["release"]["steps"] if "run" in it}
assert list(steps) == ["install", "check", "build", "assemble", "publish"] and "env" not in steps["build"]
assert set(workflow["env"]["TARGETS"].split()) == {it.name for it in (ROOT / "cross/targets").glob("*-gnu*")}

step("check", "this checkout is version 7.8.9", GITHUB_REF_NAME="v7.8.10")
step("check", "is not a release", GITHUB_REF_NAME="v7.8.9-rc.1")
step("check", "must be a private SSH key", RELEASE_KEY="")
shell("boards/release.d/notes 7.8", "add a section `## 7.8`")
for name in ["install", "check", "build", "assemble"]:
    step(name)

environment["SSL_CERT_FILE"] = str(HOME / "tls.pem")
out = SOURCE / "target/publish/7.8.9"
files = {file.name: file.read_bytes() for file in out.iterdir()}
for name, failure in [("weir_7.8.9_amd64.deb", "did NOT match"), ("SHA256SUMS", "incorrect signature")]:
    (out / name).write_bytes(files[name] + b"\n")
    step("publish", failure)
    (out / name).write_bytes(files[name])
assert not release
rejected.add("SHA256SUMS.sig")
step("publish", "422")
assert not is_public()
rejected.clear()
step("publish")
assert is_public() and release["tag_name"] == "v7.8.9" and assets == files, release
step("publish", "already exists")

notes = release["body"]
assert notes.startswith(f"See [`[tls]`]({origin}/owner/weir/blob/v7.8.9/edge-node/docs/security.md#tls).\n\n### Downloads"), notes
assert f"({origin}/owner/weir/releases/download/v7.8.9/weir_7.8.9_amd64.deb)" in notes, notes
for private in ["private-comment", key.splitlines()[3], str(HOME)]:
    assert not any(private.encode() in content for content in files.values()), private
