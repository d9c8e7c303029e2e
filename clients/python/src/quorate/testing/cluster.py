"""Starts nodes as processes on loopback, and kills, freezes or cuts them off. It needs Linux or macOS."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from .. import aio, pb
from .._values import duration
from ..client import Client
from ..errors import QuorateError

_TIMEOUT_SECONDS = 60
_CUT_SECONDS = 600


def eventually[T](condition: Callable[[], T | None], timeout: float = _TIMEOUT_SECONDS) -> T:
    """Calls `condition` until its result is true, and returns that. Fails after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"the condition was not met within {timeout:g} s")
        time.sleep(0.05)
    return result


class Node:
    """A node of a `Cluster`.

    `address` is that for clients, `listeners` has the address of each optional listener by its name, and `log` is
    the file with its output.
    """

    def __init__(self, cluster: Cluster, id: int) -> None:
        self.id = id
        self.address, self._peer_address, self._admin_address = (cluster._address() for _ in range(3))
        self.listeners = {name: cluster._address() for name in cluster._listeners}
        self.log = cluster.directory / f"node-{id}.log"
        self._cluster = cluster
        self._processes: list[subprocess.Popen[bytes]] = []
        self._is_frozen = False
        self._is_cut_off = False

    @property
    def pid(self) -> int | None:
        """The id of the node's process; `None` while it is killed."""
        return self._processes[0].pid if self._processes else None

    def start(self) -> None:
        """Starts the node with its data and addresses, unless it runs, and waits until it responds."""
        self._spawn()

        def responds() -> bool:
            if self._processes[0].poll() is not None:
                raise RuntimeError(f"node {self.id} has ended:\n{self.log.read_text()[-2000:]}")
            with (
                contextlib.suppress(OSError),
                socket.create_connection(("127.0.0.1", _port(self.address)), 1),
            ):
                return True
            return False

        eventually(responds)

    def _spawn(self) -> None:
        if self._processes:
            return
        cluster = self._cluster
        flags = {
            "id": self.id,
            "data-dir": cluster.directory / f"node-{self.id}",
            "listen": self.address,
            "peer-listen": self._peer_address,
            "admin-listen": self._admin_address,
            "initial-cluster": ",".join(f"{node.id}={node._peer_address}" for node in cluster.nodes),
            "min-free-disk": 0,
            **{f"{name}-listen": address for name, address in self.listeners.items()},
        }
        command = [
            cluster._program,
            "node",
            "--bootstrap",
            "--lab",
            *(f"--{k}={v}" for k, v in flags.items()),
        ]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        with self.log.open("ab") as log:
            node = subprocess.Popen(
                [*command, *cluster._flags], stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=variables
            )
        # If the tests are killed, this pipe is closed, and the node does not outlive them.
        script = f"trap '' INT TERM HUP; read _; kill -9 {node.pid}"
        self._processes = [node, subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE)]

    def kill(self) -> None:
        """Ends the node with SIGKILL. `start` brings it back."""
        for process in reversed(self._processes):
            process.kill()
            process.communicate()
        self._processes, self._is_frozen, self._is_cut_off = [], False, False

    def freeze(self) -> None:
        """Stops the node with SIGSTOP: its connections stay open, and nothing responds."""
        self._processes[0].send_signal(signal.SIGSTOP)
        self._is_frozen = True

    def thaw(self) -> None:
        """Lets a frozen node continue."""
        if self._is_frozen:
            self._processes[0].send_signal(signal.SIGCONT)
        self._is_frozen = False

    def cut_off(self) -> None:
        """Drops all messages between this node and the others, for up to 10 minutes. Clients still reach it."""
        self._is_cut_off = True
        with self.client() as client:
            for peer in (node.id for node in self._cluster.nodes if node is not self):
                for direction in (pb.lab.DIRECTION_TO_PEER, pb.lab.DIRECTION_FROM_PEER):
                    fault = pb.lab.LinkFault(peer_id=peer, direction=direction, drop=1)
                    client.call(pb.lab.AddLinkFaultRequest(fault=fault, lease=duration(_CUT_SECONDS)))

    def reconnect(self) -> None:
        """Ends `cut_off`."""
        if self._is_cut_off:
            with self.client() as client:
                client.call(pb.lab.ClearLinkFaultsRequest())
        self._is_cut_off = False

    def client(self, **settings: Any) -> Client:
        """A client that knows only this node."""
        return self._cluster.client(endpoints=[self.address], **settings)


class Cluster:
    """A cluster in a temporary directory, which runs during a `with` block.

    Args:
        nodes: The number of nodes.
        program: The program `quorate`; by default `QUORATE_PROGRAM`, or else it is searched in `PATH`.
        flags: More flags for each node.
        listeners: The optional listeners of each node, among `etcd`, `kafka`, `xds`, `flagd` and `http`.
        directory: An existing directory for the data and the logs, instead of a temporary one. The caller removes it.
        settings: Arguments for each client, such as `tls_ca`.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        program: str | None = None,
        flags: Sequence[str] = (),
        listeners: Sequence[str] = (),
        directory: str | Path | None = None,
        **settings: Any,
    ) -> None:
        name = program or os.environ.get("QUORATE_PROGRAM") or "quorate"
        found = shutil.which(name)
        if not found:
            raise FileNotFoundError(f"the program {name!r} was not found; set QUORATE_PROGRAM, or add it to PATH")
        self._program = os.path.abspath(found)
        self._flags = flags
        self._listeners = listeners
        self._directory = directory
        self._settings = settings
        self._size = nodes
        self._stack = contextlib.ExitStack()
        self.nodes: list[Node] = []

    @property
    def endpoints(self) -> list[str]:
        """The addresses of all nodes."""
        return [node.address for node in self.nodes]

    @property
    def env(self) -> dict[str, str]:
        """The variables with which `quorate.Client()` and the command line reach this cluster."""
        names = ("token", "token_file", "tls_ca", "tls_client_cert", "tls_client_key")
        used = {name: value for name in names if (value := self._settings.get(name)) and not callable(value)}
        return {
            "QUORATE_ENDPOINTS": ",".join(self.endpoints),
            **{f"QUORATE_{name.upper()}": str(value) for name, value in used.items()},
        }

    def _arguments(self, settings: dict[str, Any]) -> dict[str, Any]:
        # Machines that run tests are often overloaded.
        return {
            "endpoints": self.endpoints,
            "timeout": 20,
            "use_environment": False,
            **self._settings,
            **settings,
        }

    def client(self, **settings: Any) -> Client:
        """A client that ignores the environment, with a timeout of 20 s unless `settings` has another."""
        return Client(**self._arguments(settings))

    def aio_client(self, **settings: Any) -> aio.Client:
        """The same for asyncio."""
        return aio.Client(**self._arguments(settings))

    def leader(self) -> Node:
        """Waits until a node that is neither frozen nor cut off leads, and returns it."""

        def leads(node: Node) -> bool:
            if not node._processes or node._is_frozen or node._is_cut_off:
                return False
            with contextlib.suppress(QuorateError), node.client(timeout=2) as client:
                client.call(pb.kv.GetRetentionRequest())
                return bool(client.call(pb.cluster.StatusRequest()).leader_id == node.id)
            return False

        return eventually(lambda: next(filter(leads, self.nodes), None))

    def heal(self) -> None:
        """Ends all faults, starts killed nodes, and waits until each node serves a read."""
        for node in self.nodes:
            node._spawn()
            node.thaw()
        for node in self.nodes:
            node.start()
            node.reconnect()
        for node in self.nodes:
            with node.client(timeout=_TIMEOUT_SECONDS) as client:
                client.call(pb.kv.GetRetentionRequest())

    def _address(self) -> str:
        holder = self._ports.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def __enter__(self) -> Cluster:
        with contextlib.ExitStack() as stack:
            self.directory = Path(
                self._directory or stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-"))
            )
            self._ports = stack.enter_context(contextlib.ExitStack())
            self.nodes = [Node(self, id) for id in range(1, self._size + 1)]
            # Linux lets a node listen on a port that is bound here, which reserves it during a restart.
            if sys.platform != "linux":
                self._ports.close()
            for node in self.nodes:
                stack.callback(node.kill)
            self.heal()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])
