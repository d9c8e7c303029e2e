"""PostgreSQL and MariaDB on Unix sockets, and a database with a table `items` in each."""

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import aiomysql
import psycopg
import pymysql
import pytest

from quorate.testing import eventually

# PostgreSQL does not run as root. The argument `user` of Popen would fork, which gRPC does not survive.
UNPRIVILEGED = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"] if os.getuid() == 0 else []


def rows(connection: Any, statement: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else []


class Database:
    def __init__(self, kind: str, folder: str, name: str) -> None:
        self.kind, self.folder, self.name = kind, folder, name

    def connect(self, *, autocommit: bool = False) -> Any:
        if self.kind == "postgres":
            return psycopg.connect(host=self.folder, user="postgres", dbname=self.name, autocommit=autocommit)
        path = f"{self.folder}/socket"
        return pymysql.connect(
            unix_socket=path, user="root", database=self.name, autocommit=autocommit, ssl_disabled=True
        )

    async def aconnect(self) -> Any:
        if self.kind == "postgres":
            return await psycopg.AsyncConnection.connect(host=self.folder, user="postgres", dbname=self.name)
        return await aiomysql.connect(unix_socket=f"{self.folder}/socket", user="root", db=self.name)

    def run(self, statement: str) -> list[tuple[Any, ...]]:
        with self.connect(autocommit=True) as connection:
            return rows(connection, statement)

    def create(self, name: str) -> Database:
        self.run(f"CREATE DATABASE {name}")
        created = Database(self.kind, self.folder, name)
        created.run("CREATE TABLE items (id varchar(100) PRIMARY KEY)")
        return created

    def has(self, item: str) -> bool:
        return bool(self.run(f"SELECT 1 FROM items WHERE id = '{item}'"))

    def prepared(self, transaction_id: str) -> list[str]:
        """The XIDs of a transaction's prepared branches, as SQL."""
        if self.kind == "postgres":
            xids = [f"'{gid}'" for (gid,) in self.run("SELECT gid FROM pg_prepared_xacts")]
        else:
            found = [(number, length, data.decode()) for number, length, _, data in self.run("XA RECOVER")]
            xids = [f"'{data[:length]}','{data[length:]}',{number}" for number, length, data in found]
        return [xid for xid in xids if f"{transaction_id}:" in xid or f"{transaction_id}'" in xid]


def _program(name: str, folders: Sequence[Path]) -> str:
    found = shutil.which(name, path=os.pathsep.join([*map(str, folders), os.environ.get("PATH", "")]))
    if not found:
        missing = f"{name} was not found; install the packages postgresql and mariadb-server-core"
        if os.environ.get("QUORATE_REQUIRE_PROGRAMS") == "1":
            pytest.fail(missing)
        pytest.skip(missing)
    return found


@contextlib.contextmanager
def _serve(database: Database, command: Sequence[str], stop: str) -> Iterator[Database]:
    log = Path(database.folder, "log")
    with log.open("w") as output:
        server = subprocess.Popen(command, stdout=output, stderr=output, cwd=database.folder)
    # The server ends when this pipe is closed, even if the tests are killed.
    script = f"trap '' INT TERM HUP; read _; kill -{stop} {server.pid}"
    with server, subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE):

        def responds() -> bool:
            assert server.poll() is None, log.read_text()
            with contextlib.suppress(OSError, psycopg.OperationalError), socket.socket(socket.AF_UNIX) as probe:
                # PyMySQL leaks its socket if the connection is refused.
                if database.kind == "mysql":
                    probe.connect(f"{database.folder}/socket")
                return bool(database.run("SELECT 1"))
            return False

        eventually(responds)
        yield database


@contextlib.contextmanager
def postgres() -> Iterator[Database]:
    initdb = _program("initdb", sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True))
    with tempfile.TemporaryDirectory() as folder:
        if UNPRIVILEGED:
            os.chown(folder, 65534, 65534)
        create = [initdb, "-D", "data", "-A", "trust", "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync"]
        subprocess.run(UNPRIVILEGED + create, check=True, stdout=subprocess.DEVNULL, cwd=folder)
        command = [str(Path(initdb).with_name("postgres")), "-D", "data", "-F", "-h", "", "-k", folder]
        command.append("--max_prepared_transactions=50")
        with _serve(Database("postgres", folder, "postgres"), UNPRIVILEGED + command, "QUIT") as server:
            yield server


@contextlib.contextmanager
def mariadb() -> Iterator[Database]:
    program = _program("mariadbd", [Path("/usr/sbin")])
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "data").mkdir()
        command = [program, "--no-defaults", "--user=root", f"--datadir={folder}/data", f"--socket={folder}/socket"]
        # mariadb-server-core alone cannot create the tables of users and statistics.
        command += ["--skip-networking", "--skip-grant-tables", "--innodb-stats-persistent=0", f"--tmpdir={folder}"]
        command += ["--innodb-log-file-size=16M", "--innodb-flush-log-at-trx-commit=0"]
        with _serve(Database("mysql", folder, ""), command, "KILL") as server:
            yield server
