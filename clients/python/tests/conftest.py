"""One cluster and two databases for all tests, and a proxy that loses responses."""

import contextlib
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import databases
import pytest

import quorate
from quorate.testing import Cluster

Python = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="session")
def orders(cluster: Cluster) -> Iterator[databases.Database]:
    """A resource in PostgreSQL."""
    with databases.postgres() as server:
        yield _resource(cluster, server, "orders")


@pytest.fixture(scope="session")
def stock(cluster: Cluster) -> Iterator[databases.Database]:
    """A resource in MariaDB."""
    with databases.mariadb() as server:
        yield _resource(cluster, server, "stock")


def _resource(cluster: Cluster, server: databases.Database, name: str) -> databases.Database:
    database = server.create(name)
    with cluster.client() as client, database.connect() as connection:
        client.transactions.init(connection, name)
    return database


@pytest.fixture
def faulty(cluster: Cluster) -> Iterator[Cluster]:
    yield cluster
    cluster.heal()


@pytest.fixture
def client(cluster: Cluster) -> Iterator[quorate.Client]:
    with cluster.client() as client:
        yield client


@pytest.fixture
def python(cluster: Cluster, tmp_path: Path) -> Iterator[Python]:
    """Starts an interpreter that finds the cluster through its environment."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
    variables |= {"QUORATE_ENDPOINTS": ",".join(cluster.endpoints), "QUORATE_TIMEOUT": "20s"}
    variables |= {"QUORATE_PROGRAM": cluster._program}
    with contextlib.ExitStack() as stack:

        def start(*arguments: str) -> subprocess.Popen[str]:
            command, pipe = [sys.executable, "-u", *arguments], subprocess.PIPE
            process = subprocess.Popen(command, env=variables, cwd=tmp_path, text=True, stdin=pipe, stdout=pipe)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    return str(process.stdout.readline()).strip()


class Proxy:
    """Forwards connections to a node. While `passing` is clear, it holds the responses back."""

    def __init__(self, target: str) -> None:
        self.passing = threading.Event()
        self.passing.set()
        self._target = ("127.0.0.1", int(target.rpartition(":")[2]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: list[socket.socket] = []
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self._sockets.append(near := self._listener.accept()[0])
                self._sockets.append(far := socket.create_connection(self._target))
                for ends in ((near, far, False), (far, near, True)):
                    threading.Thread(target=self._pump, args=ends, daemon=True).start()

    def _pump(self, source: socket.socket, sink: socket.socket, is_response: bool) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if is_response:
                    self.passing.wait()
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    def cut(self) -> None:
        """Breaks the connections, and discards what was held back."""
        for sock in list(self._sockets):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        self.passing.set()

    def close(self) -> None:
        self._sockets.append(self._listener)
        self.cut()
        for sock in self._sockets:
            sock.close()


@pytest.fixture
def proxy(cluster: Cluster) -> Iterator[Proxy]:
    with contextlib.closing(Proxy(cluster.nodes[0].address)) as proxy:
        yield proxy
