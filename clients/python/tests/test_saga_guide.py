"""Follows "Run a saga" of docs/guides/saga.md with its participant, a runner and its commands."""

import os
import re
import socket
import subprocess
from pathlib import Path

from conftest import Python, line

from quorate.testing import Cluster, eventually

GUIDE = Path(__file__).parents[3] / "docs/guides/saga.md"


def test_one_order_of_the_guide_is_completed_and_one_is_compensated(
    cluster: Cluster, python: Python, tmp_path: Path
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    section = GUIDE.read_text(encoding="utf-8").split("\n## Run a saga\n")[1].split("\n## ")[0]
    # Other tests use the default queue of the shared cluster.
    section = section.replace("8080", str(port)).replace("quorate saga", '"$QUORATE" saga --queue guide')
    blocks = dict(re.findall(r"```(\w+)\n(.*?)```", section, re.S))
    (tmp_path / "shop.py").write_text(blocks["py"])
    (tmp_path / "order.json").write_text(blocks["json"])
    variables = {
        "PATH": os.environ["PATH"],
        "QUORATE": cluster._program,
        "QUORATE_ENDPOINTS": ",".join(cluster.endpoints),
        "QUORATE_TIMEOUT": "20s",
    }

    def shell(command: str) -> subprocess.Popen[str]:
        pipe, merged = subprocess.PIPE, subprocess.STDOUT
        return subprocess.Popen(command, shell=True, cwd=tmp_path, env=variables, text=True, stdout=pipe, stderr=merged)

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    start_shop, start_runner = blocks["sh"].splitlines()
    shop = python(*start_shop.split()[1:])
    eventually(is_listening)
    with shell(f"exec {start_runner}") as runner:
        try:
            for typed in re.split(r"^\$ ", blocks["console"], flags=re.M)[1:]:
                command, shown = typed.split("\n", 1)
                output = shell(command).communicate(timeout=150)[0]
                assert re.fullmatch(re.escape(shown).replace(re.escape("..."), ".*"), output), output
        finally:
            runner.kill()
    calls = blocks["text"].splitlines()
    assert [line(shop) for _ in calls] == calls
