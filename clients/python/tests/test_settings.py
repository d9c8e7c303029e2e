"""Finding the cluster, TLS and tokens."""

import os
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster, eventually


@pytest.fixture(autouse=True)
def _empty_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("QUORATE_")]:
        monkeypatch.delenv(name)


@pytest.fixture
def up(cluster: Cluster, tmp_path: Path) -> Iterator[None]:
    """Runs `quorate up`, which needs a range of ports, so that the system cannot choose them."""
    written = [Path("quorate-data", name) for name in ("admin.token", "endpoints", "ca.pem")]
    for _ in range(5):
        port = str(random.randrange(10_000, 30_000))
        command = [cluster._program, "up", "--nodes=1", "--tls", "--auth", "--base-port", port]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            try:
                eventually(lambda: process.poll() is not None or all(map(Path.exists, written)))
                if process.poll() is None:
                    yield
                    return
            finally:
                process.terminate()
    pytest.fail("quorate up does not start")


@pytest.mark.usefixtures("up")
def test_the_cluster_of_quorate_up_is_found_with_its_ca_and_token(monkeypatch: pytest.MonkeyPatch) -> None:
    def is_enforced() -> bool:
        with quorate.Client(token="", timeout=20) as stranger:
            try:
                stranger.kv.get("k")
            except quorate.Unauthenticated:
                return True
        return False

    eventually(is_enforced)
    with quorate.Client(timeout=60) as client:
        client.kv.put("k", "v")
        assert client.kv.watch("k", start=1).next(60).value == b"v"

    # The token of `up` goes only to the endpoints of `up`.
    endpoints, token = (Path("quorate-data", name).read_text().strip() for name in ("endpoints", "admin.token"))
    Path("client.toml").write_text(f'[client]\nendpoints = ["{endpoints}"]\ntls_ca = "quorate-data/ca.pem"')
    monkeypatch.setenv("QUORATE_CONFIG", "client.toml")
    with quorate.Client(timeout=60) as client, pytest.raises(quorate.Unauthenticated):
        client.kv.get("k")

    Path("token").write_text("revoked")
    with quorate.Client(token_file="token", timeout=60) as client:
        with pytest.raises(quorate.Unauthenticated):
            client.kv.get("k")
        Path("token").write_text(token)
        assert client.kv.get("k") == b"v"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"endpoints": "http://a:1"}, "not HOST:PORT"),
        ({"endpoints": []}, "no endpoints"),
        ({"endpoints": "10.0.0.1:7401", "token": "secret"}, "needs TLS"),
        ({"token_file": "secret"}, "cannot read the token file"),
        ({"tls_client_cert": "a.pem"}, "tls_client_key"),
        ({"timeout": 0}, "positive"),
    ],
)
def test_a_wrong_setting_is_named_without_a_secret(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message) as caught:
        quorate.Client(**settings)
    assert "secret" not in str(caught.value)
