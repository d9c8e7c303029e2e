"""Runs the examples of the guide."""

import re
from pathlib import Path

from conftest import Python
from typing_extensions import assert_type

import quorate

ROOT = Path(__file__).parents[3]


def test_the_examples_of_the_guide_print_what_their_comments_show(python: Python, tmp_path: Path) -> None:
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/python.md").read_text(), re.S)
    [tests] = [block for block in blocks if "def test_" in block]
    script = "\n".join(block for block in blocks if block != tests)
    expected = re.findall(r"print\(.*\)  # (.*)", script)
    assert len(expected) > 5
    process = python("-c", script)
    assert (process.communicate(timeout=150)[0].splitlines(), process.returncode) == (expected, 0)

    (tmp_path / "test_it.py").write_text(tests)
    process = python("-m", "pytest", "-q", "test_it.py")
    assert "1 passed" in process.communicate(timeout=150)[0]


# Only mypy checks this.
async def _each_flavor_has_its_types(blocking: quorate.Client, awaited: quorate.aio.Client) -> None:
    assert_type(blocking.kv.get("k"), bytes | None)
    assert_type(await awaited.kv.get("k"), bytes | None)
    assert_type(next(blocking.sql("")), quorate.Row)
    with blocking.lock("l") as lock, blocking.config("c", str) as config:
        assert_type(lock, quorate.Lock[quorate.Blocking])
        assert_type(config.changes().next(1), str)
    async with awaited.lock("l") as other, await awaited.kv.watch("k") as changes:
        assert_type(await other.wait_lost(), bool)
        assert_type(await anext(changes), quorate.Change)
    blocking.kv.get(1)  # type: ignore[arg-type]
