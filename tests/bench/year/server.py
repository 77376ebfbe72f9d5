"""A server whose data outlasts it, and the resources that it uses."""
import http.client
import pathlib
import sys
import time
import urllib.parse

from brokers import Broker

from .questions import Answer, Question
from .readings import SENSORS, Year

MIB = 1 << 20


def report(text: str) -> None:
    print(f"  year: {time.strftime('%H:%M:%S')} {text:<60}\n", end="", file=sys.stderr, flush=True)


def bytes_on_disk(path: pathlib.Path) -> int:
    return sum(file.stat().st_blocks * 512 for file in path.rglob("*") if file.is_file())


class Server(Broker):
    """`directory` holds its `data`, and its settings and messages in `run`."""
    http: int
    directory: pathlib.Path
    connection: http.client.HTTPConnection | None = None
    reported_at = 0.0

    def load(self, year: Year, turns: range) -> None:
        """Writes the readings, and waits until they are stored in their final form."""
        raise NotImplementedError

    def ask(self, question: Question) -> bytes:
        raise NotImplementedError

    def parse(self, question: Question, response: bytes) -> Answer:
        raise NotImplementedError

    def settle(self) -> None:
        """Waits for the work that follows a start."""
        self.wait_quiet(1)

    def disk(self) -> dict[str, float]:
        return {"disk MiB": bytes_on_disk(self.directory / "data") / MIB}

    def call(self, path: str, body: bytes | None = None, **parameters: object) -> bytes:
        """Sends a request on a connection that is kept open, and returns the response's body."""
        if not self.connection:
            self.connection = http.client.HTTPConnection("127.0.0.1", self.http, timeout=600)
        target = f"{path}?{urllib.parse.urlencode(parameters, quote_via=urllib.parse.quote)}"
        self.connection.request("GET" if body is None else "POST", target, body)
        response = self.connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{target}: status {response.status}: {content[:300]!r}")
        return content

    def disconnect(self) -> None:
        """Call it before a pause, in which the server might close the connection."""
        if self.connection:
            self.connection.close()
        self.connection = None

    def end(self) -> None:
        self.disconnect()
        super().end()

    def cpu_s(self) -> float:
        """Reads the clock of clock_getcpuclockid(3), since /proc counts in ticks of 10 ms."""
        return time.clock_gettime(~self.pid << 3 | 2)

    def wait_quiet(self, seconds: float) -> None:
        self.disconnect()
        while not self.stays_quiet(seconds):
            self.progress("background work continues")

    def progress(self, text: str) -> None:
        if time.monotonic() - self.reported_at > 20:
            self.reported_at = time.monotonic()
            report(f"{self.directory.name}: {text}")

    def written(self, turn: int, turns: range) -> None:
        self.progress(f"{turn * SENSORS:,} of {turns.stop * SENSORS:,} readings are written")
