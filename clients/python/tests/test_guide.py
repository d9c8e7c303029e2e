"""Runs the Python examples of the README and the documentation.

The blocks marked `python` of one page are one script, which gets a new cluster. A comment after `print(...)` is the
line that it must print. A block that defines a test runs under pytest instead. A block marked `py` is not run.
"""

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import assert_type

import databases
import pytest
from conftest import Python
from databases import Database

import quorate
from quorate.testing import Cluster

ROOT = Path(__file__).parents[3]


def find_examples() -> tuple[dict[str, str], dict[str, str]]:
    """The script of each page that has one, and its tests."""
    scripts: dict[str, str] = {}
    tests: dict[str, str] = {}
    for path in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]:
        # The tutorial has a test of its own.
        if path.is_relative_to(ROOT / "docs/tutorial"):
            continue
        page = path.relative_to(ROOT).as_posix()
        for block in re.findall(r"```python\n(.*?)```", path.read_text(encoding="utf-8"), re.S):
            found = tests if "def test_" in block else scripts
            found[page] = found.get(page, "") + textwrap.dedent(block) + "\n"
    return scripts, tests


SCRIPTS, TESTS = find_examples()


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Replaces the shared cluster, so that no page depends on another."""
    with Cluster(nodes=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def postgres() -> Iterator[Database]:
    with databases.postgres() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Database]:
    with databases.mariadb() as server:
        yield server


def recreate(server: Database, name: str) -> Database:
    server.run(f"DROP DATABASE IF EXISTS {name}")
    return server.create(name)


def test_the_examples_are_found() -> None:
    assert "docs/guides/lock.md" in SCRIPTS
    assert "docs/guides/python.md" in TESTS


@pytest.mark.parametrize("page", SCRIPTS)
def test_the_examples_of_a_page_print_what_their_comments_show(
    page: str, python: Python, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    script = SCRIPTS[page]
    variables: dict[str, str] = {}
    if re.search(r"(import|from) psycopg", script):
        orders = recreate(request.getfixturevalue("postgres"), "orders")
        variables |= {"PGHOST": orders.folder, "PGUSER": "postgres"}
    if re.search(r"(import|from) pymysql", script):
        stock = recreate(request.getfixturevalue("mariadb"), "stock")
        (tmp_path / ".my.cnf").write_text(f"[client]\nuser = root\nsocket = {stock.folder}/socket\n")
        variables |= {"HOME": str(tmp_path)}

    process = python("-c", f"import os; os.environ.update({variables})\n{script}")
    expected = re.findall(r"print\(.*\)  # (.*)", script)
    assert (process.communicate(timeout=150)[0].splitlines(), process.returncode) == (expected, 0)


@pytest.mark.parametrize("page", TESTS)
def test_the_tests_of_a_page_pass(page: str, python: Python, tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(TESTS[page])
    process = python("-m", "pytest", "-q", "test_it.py")
    assert f"{TESTS[page].count('def test_')} passed" in process.communicate(timeout=150)[0]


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
