"""Follows docs/tutorial as a reader does, in five real terminals.

In the prose, bold text is an action: `**terminal 2**` and `**every terminal**` choose where the next ones happen,
`**Ctrl-C**` and the like press a key, and a bold file name says where the next Python block goes. The commands
of a `sh` block must succeed. Those of a `console` block must print what it shows, and a block without a command
shows what the terminal has printed since the last command or key in any terminal.

In output, `...` stands for any text, or for any lines if it is alone. A number in the comment
`<!-- These numbers vary: 7 -->` stands for any number, but for the same one on the whole page.
"""

import contextlib
import os
import pty
import re
import signal
import socket
import subprocess
import sys
import termios
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from shutil import which

import pytest

import quorate
from quorate.testing import eventually

ROOT = Path(__file__).parents[3]
TUTORIAL = ROOT / "docs/tutorial"
STEP = re.compile(
    r"```(?P<language>\w+)\n(?P<block>.*?)```"
    r"|\*\*(?:terminal\s(?P<terminal>\d)|(?P<every>every\sterminal)|(?P<key>Ctrl-.|Enter)|`(?P<file>\S+)`)\*\*"
    r"|from\sthe\sline\s`(?P<first_line>[^`]+)`\sto\sthe\send"
    r"|<!-- These numbers vary: (?P<numbers>[\d ]+) -->",
    re.S,
)
KEYS = {"Ctrl-C": "\x03", "Ctrl-Z": "\x1a", "Enter": "\n"}
KEEPS_RUNNING = re.compile(r"^python |^quorate up|EMIT CHANGES")
# A reader is slower than the cluster. The test instead repeats a read, or a refused order, until it has caught up.
READS = re.compile(r'(leader=\$\()?quorate (status|kv get|service resolve|events groups list|sql -e "SELECT)')
PROMPT = re.compile(r"\[exit (\d+)\]")
# The test has the program and the client already.
INSTALLATION = {
    "cargo build": "test -x target/debug/quorate",
    "python3 -m venv": f"'{sys.executable}' -m venv --without-pip",
    "~/shop/venv/bin/pip install": "test -d",
}
# The ports of `quorate up`, from its base port: the page, and four listeners and Kafka's on each node.
OFFSETS = [0, *(kind + node for kind in range(0, 50, 10) for node in (1, 2, 3))]
TIMEOUT_SECONDS = 60


class Terminal:
    """An interactive bash with job control."""

    def __init__(self, folder: Path, variables: dict[str, str]) -> None:
        self._keyboard, device = pty.openpty()
        modes = termios.tcgetattr(device)
        modes[3] &= ~termios.ECHO
        termios.tcsetattr(device, termios.TCSANOW, modes)
        # A session's leader gets the first terminal that it opens. Background jobs of CI ignore Ctrl-C.
        start = (
            "import os, signal, sys; signal.signal(signal.SIGINT, signal.SIG_DFL); open(os.ttyname(0));"
            "os.execvp('bash', ['bash', '--norc', '--noediting', '-i'])"
        )
        self._shell = subprocess.Popen(
            [sys.executable, "-c", start],
            cwd=folder,
            env=variables,
            stdin=device,
            stdout=device,
            stderr=device,
            start_new_session=True,
        )
        os.close(device)
        self._received = bytearray()
        self._start = 0
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        with contextlib.suppress(OSError):
            while data := os.read(self._keyboard, 1 << 16):
                self._received += data

    def clear(self) -> None:
        self._start = len(self._received)

    def type(self, text: str) -> None:
        os.write(self._keyboard, text.encode())

    @property
    def output(self) -> str:
        """What was printed since `clear`, without colors and movements of the cursor."""
        return re.sub(r"\x1b\[[\d;?]*[A-Za-z]|\r", "", self._received[self._start :].decode(errors="replace"))

    def wait(self, condition: Callable[[str], object], expected: str) -> None:
        try:
            eventually(lambda: condition(self.output), TIMEOUT_SECONDS)
        except AssertionError:
            pytest.fail(f"expected:\n{expected}\nbut the terminal shows:\n{self.output[:3000]}")

    def finish(self) -> tuple[str, int]:
        """Waits for the prompt, and returns the command's output and exit code."""
        self.wait(PROMPT.search, "a prompt")
        output, code, *_ = PROMPT.split(self.output)
        return output, int(code)

    def close(self) -> None:
        """Kills the terminal's session. The nodes end with `quorate up`, because it holds their standard input."""
        for pid in (int(entry.name) for entry in Path("/proc").glob("[0-9]*")):
            with contextlib.suppress(ProcessLookupError):
                if os.getsid(pid) == self._shell.pid:
                    os.kill(pid, signal.SIGKILL)
        self._shell.kill()
        self._shell.wait()
        self._reader.join(TIMEOUT_SECONDS)
        os.close(self._keyboard)


class Reader:
    """Carries out the steps of the pages."""

    def __init__(self, terminals: list[Terminal], shop: Path, ports: dict[str, int]) -> None:
        self._terminals = terminals
        self._shop = shop
        self._ports = ports
        self._chosen: list[Terminal] = []
        self._file = self._first_line = ""
        self._numbers: dict[str, str | None] = {}

    def follow(self, page: Path) -> None:
        text = re.sub("|".join(self._ports), lambda port: str(self._ports[port[0]]), page.read_text())
        self._numbers = {}
        for step in STEP.finditer(text):
            line = text.count("\n", 0, step.start()) + 1
            print(f"{page.name}:{line}")  # After a failure, pytest shows this trail.
            self._take(step)

    def _take(self, step: re.Match[str]) -> None:
        if step["terminal"]:
            self._chosen = [self._terminals[int(step["terminal"]) - 1]]
        elif step["every"]:
            self._chosen = self._terminals
        elif step["key"]:
            self._press(step["key"])
        elif step["file"]:
            self._file, self._first_line = step["file"], ""
        elif step["first_line"]:
            self._first_line = step["first_line"]
        elif step["numbers"]:
            self._numbers |= dict.fromkeys(step["numbers"].split())
        elif step["language"] == "python":
            self._save(step["block"])
        elif step["language"] == "sh":
            for terminal in self._chosen:
                for command in step["block"].splitlines():
                    self._succeed(terminal, command)
        else:
            assert step["language"] == "console"
            [terminal] = self._chosen
            shown, *commands = re.split(r"^\$ ", step["block"], flags=re.M)
            if shown:
                self._watch(terminal, shown)
            for command in commands:
                self._run(terminal, *command.split("\n", 1))

    def _save(self, code: str) -> None:
        file, kept = self._shop / self._file, ""
        if self._first_line:
            kept, _replaced = file.read_text().split(self._first_line)
        file.write_text(kept + code)

    def _type(self, terminal: Terminal, text: str) -> None:
        for each in self._terminals:
            each.clear()
        terminal.type(text)

    def _press(self, key: str) -> None:
        [terminal] = self._chosen
        if key == "Ctrl-C":
            self._wait_for_acknowledgements()
        self._type(terminal, KEYS[key])
        output, _ = terminal.finish()
        assert "Traceback" not in output

    def _wait_for_acknowledgements(self) -> None:
        """The worker prints before it acknowledges, and only a test can press Ctrl-C in between."""
        endpoints = (self._shop / "quorate-data/endpoints").read_text()
        with quorate.Client(endpoints, timeout=TIMEOUT_SECONDS, use_environment=False) as client:
            eventually(lambda: client.groups.describe("shipping").lag == 0, TIMEOUT_SECONDS)

    def _succeed(self, terminal: Terminal, command: str) -> None:
        for real, substitute in INSTALLATION.items():
            command = command.replace(real, substitute)
        self._type(terminal, command + "\n")
        output, code = terminal.finish()
        assert code == 0, f"{command}\n{output}"

    def _run(self, terminal: Terminal, command: str, shown: str) -> None:
        if KEEPS_RUNNING.search(command):
            self._type(terminal, command + "\n")
            self._watch(terminal, shown)
            return
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            self._type(terminal, command + "\n")
            output, _ = terminal.finish()
            if command == "quorate status":
                shown, output = _by_role(shown), _by_role(output)
            if self._shows(shown, output, is_complete=True):
                return
            may_repeat = READS.match(command) or output.startswith('{"error"')
            assert may_repeat and time.monotonic() < deadline, f"$ {command}\n{shown}but it printed:\n{output}"
            time.sleep(0.1)

    def _watch(self, terminal: Terminal, shown: str) -> None:
        terminal.wait(lambda output: self._shows(shown, output, is_complete=False), shown)

    def _shows(self, shown: str, output: str, *, is_complete: bool) -> bool:
        """Whether the output is as shown, or begins so. It records the numbers that vary."""
        pattern = ""
        for line in _lines(shown):
            if line == "...":
                pattern += r"(?:.*\n)*?"
                continue
            for part in re.split(r"(\.\.\.|\d+)", line):
                if part not in self._numbers:
                    pattern += ".*" if part == "..." else re.escape(part)
                elif f"<n{part}>" in pattern:
                    pattern += f"(?P=n{part})"
                else:
                    pattern += self._numbers[part] or rf"(?P<n{part}>\d+)"
            pattern += r"\n"
        # The last line may still be growing.
        text = "".join(line + "\n" for line in _lines(output if is_complete else output.rpartition("\n")[0]))
        match = (re.fullmatch if is_complete else re.match)(pattern, text)
        if match:
            self._numbers |= {name[1:]: number for name, number in match.groupdict().items()}
        return bool(match)


def _lines(text: str) -> list[str]:
    """The lines that are not empty, without their alignment."""
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def _by_role(status: str) -> str:
    """Sorts the table of the nodes without their ids, because any node can be the leader."""
    header, *rest = _lines(status) or [""]
    nodes = sorted(line.partition(" ")[2] for line in rest if line[0].isdigit())
    return "\n".join([header, *nodes, *(line for line in rest if not line[0].isdigit()), ""])


def _reserve(stack: contextlib.ExitStack, port: int = 0) -> int:
    """Linux gives a port that is bound here to no other test, but lets a server listen on it."""
    holder = stack.enter_context(socket.socket())
    holder.bind(("127.0.0.1", port))
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return int(holder.getsockname()[1])


def _reserve_for_cluster(stack: contextlib.ExitStack) -> int | None:
    with contextlib.suppress(OSError, OverflowError), contextlib.ExitStack() as attempt:
        base = _reserve(attempt)
        for offset in OFFSETS[1:]:
            _reserve(attempt, base + offset)
        stack.push(attempt.pop_all())
        return base
    return None


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    program = which(os.environ.get("QUORATE_PROGRAM") or "quorate")
    assert program, "set QUORATE_PROGRAM, or add quorate to PATH"
    checkout = tmp_path / "checkout"
    (checkout / "target/debug").mkdir(parents=True)
    (checkout / "target/debug/quorate").symlink_to(os.path.abspath(program))
    (checkout / "clients").symlink_to(ROOT / "clients")
    with contextlib.ExitStack() as stack:
        base = eventually(lambda: _reserve_for_cluster(stack))
        # Instances are resolved in the order of their ids, which contain the ports.
        first, second = sorted([_reserve(stack), _reserve(stack)], key=str)
        ports = {"7400": base, "8001": first, "8002": second}
        variables = {name: value for name, value in os.environ.items() if name.startswith(("PATH", "PYTHON"))} | {
            "HOME": str(tmp_path),
            "TERM": "xterm",
            "PS1": "[exit $?]",
            "VIRTUAL_ENV_DISABLE_PROMPT": "1",
            "PYTHONPATH": os.pathsep.join(sys.path),
            "QUORATE_BASE_PORT": str(base),
            "QUORATE_TIMEOUT": "30s",
            "QUORATE_MIN_FREE_DISK": "0",
        }
        terminals = [stack.enter_context(contextlib.closing(Terminal(checkout, variables))) for _ in range(5)]
        for terminal in terminals:
            terminal.finish()
        yield Reader(terminals, tmp_path / "shop", ports)


@pytest.mark.skipif(sys.platform != "linux", reason="it reserves ports and finds its processes as only Linux can")
def test_a_reader_gets_what_the_tutorial_shows_from_start_to_end(reader: Reader) -> None:
    pages = [TUTORIAL / "README.md", *sorted(TUTORIAL.glob("[0-9]*.md"))]
    assert len(pages) > 1
    for page in pages:
        reader.follow(page)
