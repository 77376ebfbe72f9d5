"""Follows a page of the manual as a reader would.

| block     | the reader                                                                                   |
|-----------|----------------------------------------------------------------------------------------------|
| `sh`      | runs each command, which must succeed. A line `# on NAME` moves to that machine              |
| `console` | runs what follows `$` or `NAME$`, and compares the output. `...` stands for any text         |
| `toml`    | adds it to /etc/weir/weir.toml. A first line `# on NAME` moves to that machine               |
| `ini`     | saves it under the name in its first line, `# FILE` or `# FILE on NAME`                      |
| `text`    | leaves it to the scenario, which must take it with `shown`                                   |

A command with the comment `# prompts for ...` gets a terminal, and TOKEN is what the last invitation printed.
"""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from machines import Network, eventually

PASSPHRASE = "a long passphrase for the backup"
# Only these are repeated until they print what the page shows. All others get one attempt.
READING = re.compile(r"(weir (status|last|consume|cluster status|mirror status|sql .*\"SELECT)|weir fleet$|psql|curl)")


@dataclass
class Block:
    heading: str
    language: str
    text: str


def is_shown(printed: str, shown: str) -> bool:
    """Ignores alignment and empty lines. `...` matches within a line, or alone on a line any number of lines."""
    lines = lambda text: [" ".join(line.split()) for line in text.splitlines() if line.strip()]
    pattern = lambda line: "(.*\n)*" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + "\n"
    return bool(re.fullmatch("".join(map(pattern, lines(shown))), "".join(f"{it}\n" for it in lines(printed))))


def blocks_of(page: str) -> list[Block]:
    blocks, heading = [], ""
    for found in re.finditer(r"^#+ ([^\n]*)|^```(\w*)\n(.*?)^```", page, re.M | re.S):
        if found[1]:
            heading = found[1]
        else:
            blocks.append(Block(heading, found[2], found[3]))
    return blocks


class Reader:
    def __init__(self, page: Path, network: Network) -> None:
        self.network = network
        self.blocks = blocks_of(page.read_text())
        self.texts: list[str] = []
        self.at = "pump-07"
        self.token = ""
        self.telegraf: subprocess.Popen[bytes] | None = None

    def follow(self, through: str | None = None) -> None:
        """Goes on to the end of the section with this heading, or of the page."""
        places = [place for place, block in enumerate(self.blocks, 1) if through in (None, block.heading)]
        assert places, f"the page has no further code under {through!r}"
        blocks, self.blocks = self.blocks[: places[-1]], self.blocks[places[-1] :]
        actions = {"sh": self.sh, "console": self.console, "toml": self.toml, "ini": self.ini}
        for block in blocks:
            {**actions, "text": self.texts.append}[block.language](block.text)

    def skip(self, heading: str) -> None:
        """Leaves out a section that another test follows."""
        self.blocks = [block for block in self.blocks if block.heading != heading]

    def shown(self) -> str:
        return self.texts.pop(0)

    def moves(self, line: str) -> bool:
        if found := re.match(r"# (?:\S+ )?on (\S+)$", line):
            self.at = found[1]
        return bool(found)

    def toml(self, text: str) -> None:
        self.moves(text.splitlines()[0])
        self.network[self.at].configure(text)

    def ini(self, text: str) -> None:
        self.moves(text.splitlines()[0])
        self.network[self.at].path(text.split()[1]).write_text(text)

    def sh(self, text: str) -> None:
        # An indented line continues a command.
        for command in re.split(r"\n(?! )", text.strip()):
            if command and not self.moves(command):
                self.enter(command)

    def enter(self, command: str) -> None:
        machine = self.network[self.at]
        print(f"{self.at}$ {command}", flush=True)
        if command.startswith("export "):
            machine.exports += f"{command}\n"
        elif command.startswith("telegraf "):
            self.telegraf = machine.spawn(command.removesuffix("&"), "telegraf.log")
        elif "# prompts for" in command:
            print(machine.converse(command, PASSPHRASE), flush=True)
        else:
            printed = machine.run(command.replace("join TOKEN", f"join {self.token}"))
            print(printed, end="", flush=True)
            if command.startswith("weir cluster invite"):
                self.token = printed.strip()

    def console(self, text: str) -> None:
        start, *parts = re.split(r"^([\w-]*)\$ ((?:.*\\\n)*.*)\n", text, flags=re.M)
        assert parts and not start, f"no prompt in {text}"
        for name, command, shown in zip(parts[::3], parts[1::3], parts[2::3]):
            self.at = name or self.at
            print(f"{self.at}$ {command}", flush=True)
            if READING.match(command):
                eventually(command, lambda: self.compare(command, shown))
            else:
                self.compare(command, shown)

    def compare(self, command: str, shown: str) -> bool:
        printed = self.network[self.at].run(command)
        assert is_shown(printed, shown), f"it printed\n{printed}and the page shows\n{shown}"
        print(printed, end="", flush=True)
        return True
