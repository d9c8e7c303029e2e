"""Calls participants over HTTP/1.1 and gRPC, with the credentials of an allowed URL.

It follows no redirect, uses no proxy, and reads a bounded part of each response. Only a status that the participant
has sent is a success or a refusal. No error quotes a file of credentials.
"""

import asyncio
import contextlib
import http.client
import re
import socket
import ssl
import tomllib
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Any

import grpc

from .. import pb
from .._nodes import response_of
from .._runner import in_thread
from .._settings import File
from .._status import Code
from ._definition import Url
from ._progress import Outcome

_BODY_BYTES_MAX = 64 << 10
_HEADERS_BYTES_MAX = 64 << 10
_PEM_BYTES_MAX = 4 << 20
_CONNECT_SECONDS = 10
_RESERVED = re.compile("(quorate-saga-|grpc-|content-).*|host|te|connection|transfer-encoding|upgrade")
_DENIAL = re.compile("HTTP 40[13]|gRPC Unauthenticated|gRPC PermissionDenied")
_UNREACHABLE = re.compile("failed to connect|DNS resolution failed|errors resolving")
_FILES = ("token-file", "headers-file", "tls-ca", "tls-cert", "tls-key")
_GRPC_OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.keepalive_time_ms", 60_000),
    ("grpc.max_receive_message_length", _BODY_BYTES_MAX),
]

Headers = list[tuple[str, str]]


@dataclass(frozen=True)
class SagaTarget:
    """A URL that a runner may call, with all paths below it, and the files with what it presents there.

    `token_file` has a bearer token, and `headers_file` lines of the form `Name: value`. The other three are PEM.
    Each call uses their current contents; while one is missing or malformed, the attempt fails.
    """

    url: str
    _: KW_ONLY
    token_file: File | None = None
    headers_file: File | None = None
    tls_ca: File | None = None
    tls_cert: File | None = None
    tls_key: File | None = None


def read_targets(path: File) -> list[SagaTarget]:
    """The entries of the file that `quorate saga run --targets` takes. Its paths are relative to its folder."""
    document = tomllib.loads(Path(path).read_text(encoding="utf-8"))
    entries = document.pop("target", None)
    if document or not entries or not all("url" in entry and entry.keys() <= {"url", *_FILES} for entry in entries):
        raise ValueError(f"{path} must have only [[target]] tables, with url and any of {', '.join(_FILES)}")
    targets = []
    for entry in entries:
        files = {name.replace("-", "_"): Path(path).parent / entry[name] for name in _FILES if name in entry}
        targets.append(SagaTarget(entry["url"], **files))
    return targets


def _read(path: File, bytes_max: int) -> bytes:
    try:
        with open(path, "rb") as file:
            content = file.read(bytes_max + 1)
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None
    if len(content) > bytes_max or not content.strip():
        raise ValueError(f"{path} is empty, or has more than {bytes_max} bytes")
    return content


def _headers(target: SagaTarget) -> Headers:
    headers = []
    if path := target.headers_file:
        for number, line in enumerate(_read(path, _HEADERS_BYTES_MAX).split(b"\n"), 1):
            if not line.strip():
                continue
            found = re.fullmatch(r"([\w.-]+) *:[ \t]*([ -~]*)", line.strip().decode("latin-1"), re.ASCII)
            if not found or _RESERVED.fullmatch(found[1].lower()):
                raise ValueError(f"line {number} of {path} is not `Name: value`, or has a header that the runner sets")
            headers.append((found[1].lower(), found[2]))
    if path := target.token_file:
        token = _read(path, _HEADERS_BYTES_MAX).strip().decode("latin-1")
        if not re.fullmatch("[ -~]+", token):
            raise ValueError(f"{path} is not one line of ASCII")
        headers = [header for header in headers if header[0] != "authorization"]
        headers.append(("authorization", f"Bearer {token}"))
    return headers


def _stored(response: str, secrets: Headers) -> str:
    """What a saga stores of a response, which is its status and perhaps `: ` and a text.

    The text may repeat both a secret and the payload. Removing only the secret would tell the author of a payload
    whether it has guessed a part of it, so the result never depends on a secret's value.
    """
    status, _, text = response.partition(": ")
    if secrets and _DENIAL.match(status):
        return f"{status}: the runner's credentials were not accepted"
    if not secrets or not text:
        return response
    # gRPC reports its own failures like those of the participant.
    if status == "gRPC Unavailable" and _UNREACHABLE.match(text):
        return f"{status}: cannot connect; check the address and TLS"
    return f"{status}: the text is withheld because the call had credentials; see the participant's log"


def _explained(status: str, text: str) -> str:
    return f"{status}: {text.strip()}" if text.strip() else status


class Participant:
    """The URLs below an allowed one. Creating it raises `ValueError` if its files cannot be used now."""

    def __init__(self, target: SagaTarget, usual_ca: File | None) -> None:
        self.prefix = Url.parse(target.url)
        self.has_credentials = target != SagaTarget(target.url)
        self._target = target
        self._has_tls = self.prefix.scheme.endswith("s")
        self._ca = target.tls_ca or usual_ca
        # The contents of the files for TLS, and what was made of them.
        self._tls: tuple[object, Any] = (None, None)
        self._channel: tuple[object, grpc.Channel] | None = None
        if self.prefix.scheme == "local":
            raise ValueError(f"cannot call {target.url}: only a runner in Rust has local participants")
        if bool(target.tls_cert) != bool(target.tls_key) or (not self._has_tls and (target.tls_ca or target.tls_cert)):
            raise ValueError(f"cannot call {target.url}: TLS needs https or grpcs, and a certificate needs its key")
        self._load()

    def _load(self) -> tuple[Headers, Any]:
        target = self._target
        if self._has_tls:
            files = (self._ca, target.tls_key, target.tls_cert)
            pems = [_read(path, _PEM_BYTES_MAX) if path else None for path in files]
            if pems != self._tls[0]:
                self._tls = (pems, self._secure(*pems))
        return _headers(target), self._tls[1]

    def _secure(self, ca: bytes | None, key: bytes | None, cert: bytes | None) -> Any:
        try:
            context = ssl.create_default_context(cafile=self._ca)
            # Python 3.13 would refuse certificates that the runner in Rust accepts.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            if self._target.tls_cert:
                context.load_cert_chain(self._target.tls_cert, self._target.tls_key, password="")
        except OSError as error:
            raise ValueError(f"the files for TLS to {self._target.url} cannot be used: {error}") from None
        if self.prefix.scheme == "https":
            return context
        if not ca and (system := ssl.get_default_verify_paths().cafile):
            ca = _read(system, _PEM_BYTES_MAX)
        return grpc.ssl_channel_credentials(ca, key, cert)

    async def call(self, path: str, request: pb.saga.StepRequest, timeout: float) -> Outcome:
        """Cancelling drops the call."""
        try:
            headers, tls = await in_thread(self._load) if self.has_credentials or self._has_tls else self._load()
        except ValueError as error:
            return Outcome("unknown", str(error))
        exchange = self._grpc if self.prefix.scheme.startswith("grpc") else self._http
        try:
            kind, why = await exchange(path, request, timeout, headers, tls)
        except OSError as error:
            return Outcome("unknown", _explained(type(error).__name__, str(error)))
        except (ValueError, http.client.HTTPException) as error:
            # These may quote the response.
            kind, why = "unknown", _explained(type(error).__name__, str(error))
        return Outcome(kind, _stored(why, headers))

    async def _http(self, path: str, call: pb.saga.StepRequest, timeout: float, headers: Headers, tls: Any) -> Outcome:
        _, host, port, _ = self.prefix
        connection = (
            http.client.HTTPSConnection(host, port, timeout=_CONNECT_SECONDS, context=tls)
            if tls
            else http.client.HTTPConnection(host, port, timeout=_CONNECT_SECONDS)
        )
        own = {"queue": call.queue, "id": call.saga_id, "step": call.step, "operation": call.operation}
        fixed = {f"quorate-saga-{name}": value for name, value in own.items()}
        fixed |= {"content-type": "application/json", "content-length": str(len(call.payload)), "connection": "close"}
        if "user-agent" not in dict(headers):
            fixed["user-agent"] = "quorate-saga"
        sockets: list[socket.socket] = []
        is_dropped = False

        def post() -> tuple[int, bytes]:
            with contextlib.closing(connection):
                connection.connect()
                sockets.append(connection.sock)
                if is_dropped:
                    raise TimeoutError
                # The caller's timer ends the call first.
                connection.sock.settimeout(timeout + 1)
                connection.putrequest("POST", path)
                for header in (*fixed.items(), *headers):
                    connection.putheader(*header)
                connection.endheaders(call.payload)
                with connection.getresponse() as response:
                    with contextlib.suppress(OSError, http.client.HTTPException):
                        return response.status, response.read(_BODY_BYTES_MAX)
                    return response.status, b""

        try:
            status, body = await in_thread(post)
        except asyncio.CancelledError:
            is_dropped = True
            for sock in sockets:
                # The method of a TLS socket would let the thread continue without encryption.
                with contextlib.suppress(OSError):
                    socket.socket.shutdown(sock, socket.SHUT_RDWR)
            raise
        if 200 <= status < 300:
            return Outcome("succeeded")
        why = _explained(f"HTTP {status}", body.decode(errors="replace"))
        return Outcome("refused" if status in (409, 422) else "unknown", why)

    async def _grpc(self, path: str, call: pb.saga.StepRequest, timeout: float, headers: Headers, tls: Any) -> Outcome:
        if not self._channel or self._channel[0] is not tls:
            _, host, port, _ = self.prefix
            address = f"dns:///[{host}]:{port}" if ":" in host else f"dns:///{host}:{port}"
            if tls:
                self._channel = (tls, grpc.secure_channel(address, tls, _GRPC_OPTIONS))
            else:
                self._channel = (tls, grpc.insecure_channel(address, _GRPC_OPTIONS))
        method: Any = self._channel[1].unary_unary(path)
        try:
            await response_of(method.future(call.SerializeToString(), timeout, tuple(headers)))
        except grpc.RpcError as failure:
            code = failure.code()
            why = _explained(f"gRPC {code.name.title().replace('_', '')}", failure.details() or "")
            return Outcome("refused" if code in (Code.ABORTED, Code.FAILED_PRECONDITION) else "unknown", why)
        return Outcome("succeeded")

    def close(self) -> None:
        if self._channel:
            self._channel[1].close()
            self._channel = None
