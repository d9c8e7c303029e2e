"""Finds the endpoints, certificates and token as the command line does (docs/reference/settings.md)."""

import contextlib
import ipaddress
import math
import os
import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from ._values import now, seconds

File = str | os.PathLike[str]

_UP = Path("quorate-data")
_ENDPOINTS_DEFAULT = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"
_TOKEN_READ_SECONDS = 1
# How long calls and streams wait for a new JWT after the first refusal of the last one.
_RENEWAL_WAIT_SECONDS = 5


class Token:
    """A token, or a file or function that is asked again for it. It is in no message and no `repr`."""

    def __init__(self, source: str | Callable[[], str]) -> None:
        self._provider = source if callable(source) else None
        self._text = self._checked(source() if callable(source) else source)
        self._created_at = self._read_at = now()
        # When a node first refused this token.
        self._refused_at = math.inf

    @staticmethod
    def of_file(file: File) -> Token:
        path = Path(file).absolute()

        def read() -> str:
            try:
                return path.read_text(errors="replace")
            except OSError as error:
                # Without the path, which may be a token that was given by mistake.
                raise ValueError(f"cannot read the token file: {error.strerror}") from None

        return Token(read)

    @staticmethod
    def _checked(text: str) -> str:
        if not re.fullmatch(r"[!-~]+", text.strip()):
            raise ValueError("the token is empty or malformed")
        return text.strip()

    def header(self, max_age: float = _TOKEN_READ_SECONDS) -> str:
        if self._provider and now() - self._read_at >= max_age:
            self._read_at = now()
            # The last token stays in use while its file is missing or empty, or its function fails.
            with contextlib.suppress(Exception):
                if (text := self._checked(self._provider())) != self._text:
                    self._text, self._refused_at = text, math.inf
        return f"Bearer {self._text}"

    @property
    def is_renewable(self) -> bool:
        """Whether it is a JWT that its file or function may replace."""
        return self._provider is not None and self._text.count(".") == 2

    def may_retry(self, refused_header: str) -> bool:
        """Whether a refused token has been replaced, or may be replaced in a moment."""
        if self.header(max_age=0) != refused_header:
            return True
        self._refused_at = min(self._refused_at, now())
        # A JWT that is wrong from the start is reported at once.
        is_late = self.is_renewable and self._refused_at >= self._created_at + _TOKEN_READ_SECONDS
        return is_late and now() < self._refused_at + _RENEWAL_WAIT_SECONDS


@dataclass(frozen=True)
class Settings:
    endpoints: Sequence[str]
    tls: grpc.ChannelCredentials | None
    token: Token | None
    timeout: float
    reconnect_timeout: float

    def check(self, endpoint: str) -> None:
        """Refuses a malformed endpoint, and one to which the token would cross a network in plaintext."""
        match = re.fullmatch(r"(?:\[([0-9a-fA-F:.]+)\]|([\w.-]+)):(\d{1,5})", endpoint)
        if not match or not 0 < int(match[3]) < 65536:
            raise ValueError(f"endpoint {endpoint!r} is not HOST:PORT")
        host = match[1] or match[2]
        try:
            is_loopback = ipaddress.ip_address(host).is_loopback
        except ValueError:
            is_loopback = host == "localhost"
        if self.token and not self.tls and not is_loopback:
            raise ValueError(f"endpoint {endpoint!r} is not on loopback, so a token needs TLS; set tls_ca")


def resolve(given: Mapping[str, Any], use_environment: bool) -> Settings:
    """Takes each setting from the arguments, else from its variable, else from the settings file."""
    variables: Mapping[str, str] = os.environ if use_environment else {}
    config = variables.get("QUORATE_CONFIG")
    try:
        file = tomllib.loads(Path(config).read_text("utf-8")).get("client", {}) if config else {}
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{config}: {error}") from None
    if unknown := file.keys() - (given.keys() - {"token"}) - {"output"}:
        raise ValueError(f"{config}: unknown key {min(unknown)!r} in [client]")

    def setting(name: str) -> Any:
        if given[name] is not None:
            return given[name]
        return variables.get(f"QUORATE_{name.upper()}") or file.get(name)

    def span(name: str, default: float) -> float:
        value = setting(name)
        return default if value is None else seconds(value)

    endpoints = setting("endpoints")
    is_up = endpoints is None and use_environment and (_UP / "endpoints").exists()
    if endpoints is None:
        endpoints = (_UP / "endpoints").read_text() if is_up else _ENDPOINTS_DEFAULT
    if isinstance(endpoints, str):
        endpoints = endpoints.replace(",", " ").split()
    if not endpoints:
        raise ValueError("there are no endpoints")

    def beside(name: str) -> Path | None:
        return _UP / name if is_up and (_UP / name).exists() else None

    settings = Settings(
        list(dict.fromkeys(endpoints)),
        _tls(setting("tls_ca") or beside("ca.pem"), setting("tls_client_cert"), setting("tls_client_key")),
        _token(given, variables, file.get("token_file") or beside("admin.token")),
        span("timeout", 5),
        span("reconnect_timeout", math.inf),
    )
    if not 0 < settings.timeout < math.inf:
        raise ValueError("timeout must be positive, and at most 100 years")
    for endpoint in settings.endpoints:
        settings.check(endpoint)
    return settings


def _tls(ca: File | None, cert: File | None, key: File | None) -> grpc.ChannelCredentials | None:
    if bool(cert) != bool(key) or (cert and not ca):
        raise ValueError("a client certificate needs tls_client_cert, tls_client_key and tls_ca")

    def pem(file: File | None) -> bytes | None:
        text = Path(file).read_bytes() if file else None
        if text is not None and b"-----BEGIN " not in text:
            raise ValueError(f"{file} is no PEM file")
        return text

    return grpc.ssl_channel_credentials(pem(ca), pem(key), pem(cert)) if ca else None


def _token(given: Mapping[str, Any], variables: Mapping[str, str], last: File | None) -> Token | None:
    if given["token"] is not None:
        if given["token_file"]:
            raise ValueError("give either token or token_file")
        return Token(given["token"]) if given["token"] else None
    if file := given["token_file"] or variables.get("QUORATE_TOKEN_FILE"):
        return Token.of_file(file)
    if (text := variables.get("QUORATE_TOKEN")) is not None:
        return Token(text) if text else None
    return Token.of_file(last) if last else None
