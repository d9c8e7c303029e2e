"""Runs the examples of the guide."""

import re
from pathlib import Path

from conftest import Python
from databases import Database
from typing_extensions import assert_type

import quorate

ROOT = Path(__file__).parents[3]
BLOCKS = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/python.md").read_text(), re.S)
WITH_DATABASES = [block for block in BLOCKS if "(orders" in block]


def run(python: Python, blocks: list[str]) -> None:
    script = "\n".join(blocks)
    expected = re.findall(r"print\(.*\)  # (.*)", script)
    assert len(expected) > 1
    process = python("-c", script)
    assert (process.communicate(timeout=150)[0].splitlines(), process.returncode) == (expected, 0)


def test_the_examples_of_the_guide_print_what_their_comments_show(python: Python, tmp_path: Path) -> None:
    [tests] = [block for block in BLOCKS if "def test_" in block]
    run(python, [block for block in BLOCKS if block != tests and block not in WITH_DATABASES])

    (tmp_path / "test_it.py").write_text(tests)
    process = python("-m", "pytest", "-q", "test_it.py")
    assert "1 passed" in process.communicate(timeout=150)[0]


def test_so_do_the_examples_with_databases(python: Python, tmp_path: Path, orders: Database, stock: Database) -> None:
    (tmp_path / ".my.cnf").write_text(f"[client]\nuser = root\nsocket = {stock.folder}/socket\n")
    variables = {"PGHOST": orders.folder, "PGUSER": "postgres", "HOME": str(tmp_path)}
    run(python, [f"import os, quorate; os.environ.update({variables}); client = quorate.Client()", *WITH_DATABASES])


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
    with blocking.transaction() as tx:
        assert_type(tx.postgres(ROOT), Path)
    async with awaited.transaction() as atx:
        assert_type(await atx.mysql(ROOT), Path)
    blocking.kv.get(1)  # type: ignore[arg-type]
