"""Runs each example, and compares its output with examples/README.md.
Usage: cargo build --examples && python3 .ci/examples.py

Numbers may differ, because the examples check those themselves. No example may leave a file behind.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

# Only against a hang: each takes a few seconds.
TIMEOUT_SECONDS = 120


def without_numbers(text):
    return re.sub(r"\d+", "N", text)


os.chdir(Path(__file__).resolve().parent.parent)
programs = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve() / "debug/examples"
shown = dict(re.findall(r"\$ cargo run --example (\w+)\n(.*?)```", Path("examples/README.md").read_text(), re.S))

failed = []
for name in re.findall(r'\[\[example]]\nname = "(\w+)"', Path("examples/Cargo.toml").read_text()):
    with tempfile.TemporaryDirectory() as folder:
        ended = subprocess.run(
            [programs / name], cwd=folder, env={"TMPDIR": folder}, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )
        left = os.listdir(folder)
    output = ended.stdout + ended.stderr
    print(f"$ {name}\n{output}")
    if ended.returncode != 0:
        failed.append(f"{name} has failed")
    elif without_numbers(output) != without_numbers(shown.get(name, "")):
        failed.append(f"examples/README.md shows another output of {name}")
    elif left:
        failed.append(f"{name} has left {left}")
if failed:
    sys.exit("\n".join(failed))
