"""The typed configuration and its local copy."""

import enum
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal

import pytest
from conftest import Proxy

import quorate
from quorate._decode import convert, parse
from quorate.testing import Cluster, eventually


class Mode(enum.Enum):
    FAST = "fast"


@dataclass(frozen=True)
class Db:
    host: str
    port: int = 5432


@dataclass
class Shop:
    workers: int = 4
    db: Db = Db("localhost")
    replicas: list[Db] = field(default_factory=list)
    rate: float | None = None
    pause: timedelta = timedelta(0)
    mode: Mode = Mode.FAST
    answer: Literal["yes", "no"] = "yes"


def test_a_document_is_merged_into_the_defaults() -> None:
    text = "{workers: null, db: {port: 1}, replicas: [{host: b}], rate: 2, pause: 2m, mode: fast, answer: no, new: 1}"
    expected = Shop(4, Db("localhost", 1), [Db("b")], 2.0, timedelta(minutes=2), Mode.FAST, "no")
    assert convert(parse(text, "yaml"), Shop) == expected


@pytest.mark.parametrize(
    ("document", "path"),
    [
        ({"workers": "4"}, "workers"),
        ({"workers": True}, "workers"),
        ({"workers": 4.5}, "workers"),
        ({"replicas": [{"port": 1}]}, "replicas.0.host"),
        ({"db": {"port": "x"}}, "db.port"),
        ({"mode": "slow"}, "mode"),
        ({"pause": 5}, "pause"),
        ([], "the document"),
    ],
)
def test_a_wrong_value_is_refused_with_its_path(document: Any, path: str) -> None:
    with pytest.raises(ValueError, match=f"^{path}: "):
        convert(document, Shop)


def test_a_bad_version_or_a_deletion_keeps_the_last_good_value(client: quorate.Client) -> None:
    with pytest.raises(quorate.ConfigNotFound):
        client.config("shop", Shop).start()
    client.configs.publish("shop", "workers = 8", format="toml")
    with client.config("shop", Shop, validate=lambda shop: shop.workers > 0) as config:
        changes = config.changes()
        assert changes.next(60).workers == 8
        client.configs.publish("shop", {"workers": 0})
        eventually(lambda: isinstance(config.error, quorate.InvalidConfig))
        client.configs.delete("shop")
        eventually(lambda: isinstance(config.error, quorate.ConfigNotFound))
        assert config.value.workers == 8
        version = client.configs.publish("shop", {"workers": 9})
        assert (changes.next(60).workers, config.version, config.error) == (9, version, None)
    assert list(changes) == []


def test_a_config_starts_from_its_local_copy_and_then_catches_up(
    cluster: Cluster, client: quorate.Client, proxy: Proxy, tmp_path: Path
) -> None:
    copy = tmp_path / "new/copy.json"
    client.configs.publish("copied", {"workers": 5})
    with client.config("copied", Shop, local_copy=copy) as config:
        client.configs.publish("copied", {"workers": "invalid"})
        eventually(lambda: config.error)
    assert copy.stat().st_mode & 0o777 == 0o600
    client.configs.publish("copied", {"workers": 6})
    proxy.passing.clear()
    with cluster.client(endpoints=proxy.address, timeout=1) as far:
        with pytest.raises(quorate.Unavailable, match="local copy"):
            far.config("another", Shop, local_copy=copy).start()
        for text in (copy.read_text().replace(": 5", ": 7"), "[" * 100_000):
            (damaged := tmp_path / "damaged.json").write_text(text)
            with pytest.raises(quorate.Unavailable, match="local copy"):
                far.with_timeout(0.05).config("copied", Shop, local_copy=damaged).start()
        with far.config("copied", Shop, local_copy=copy) as config:
            assert (config.value.workers, config.uses_local_copy) == (5, True)
            proxy.passing.set()
            eventually(lambda: config.value.workers == 6 and not config.uses_local_copy)
    client.configs.delete("copied")
    with pytest.raises(quorate.ConfigNotFound):
        client.config("copied", Shop, local_copy=copy).start()
    eventually(lambda: "workers" not in copy.read_text())
