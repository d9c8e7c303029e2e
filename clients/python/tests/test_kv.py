"""Keys, transactions, sessions and raw calls."""

import pickle
import uuid

import pytest
from conftest import Proxy

import quorate
from quorate import If, Op, pb
from quorate._values import RequestIds
from quorate.generated.kv_pb2_grpc import KvServiceStub
from quorate.testing import Cluster, eventually


def test_trap_11_a_prefix_selects_only_its_keys(client: quorate.Client) -> None:
    for key in (b"p/1", b"p/\xff", b"p/\xff\xff1", b"p0", b"q"):
        client.kv.put(key, "")
    assert [entry.key for entry in client.kv.scan(b"p/\xff")] == [b"p/\xff", b"p/\xff\xff1"]
    assert client.kv.delete("p/", prefix=True) == 3
    assert [client.kv.get(key) for key in ("p/1", "p0", "q")] == [None, b"", b""]
    with pytest.raises(ValueError, match="all keys"):
        client.kv.delete("", prefix=True)


def test_trap_9_any_text_is_a_request_id_and_generated_ones_are_of_version_7(client: quorate.Client) -> None:
    first = client.kv.put("once", "1", request_id="job-2026-03-01")
    assert client.kv.put("once", "1", request_id="job-2026-03-01") == first
    assert client.kv.put("once", "1") > first
    assert uuid.UUID(RequestIds().draw()).version == 7


def test_a_scan_shows_one_revision_across_its_pages(client: quorate.Client) -> None:
    for n in range(4):
        client.kv.put(f"pages/{n}", bytes(1_200_000))
    with client.kv.scan("pages/") as entries:
        client.kv.delete("pages/", prefix=True)
        assert [len(entry.value) for entry in entries] == [1_200_000] * 4


def test_a_watch_that_is_cut_within_a_revision_repeats_and_omits_nothing(
    cluster: Cluster, client: quorate.Client, proxy: Proxy
) -> None:
    keys = [f"parts/{n}".encode() for n in range(7)]
    for key in keys:
        client.kv.put(key, bytes(1_400_000))
    with cluster.client(endpoints=proxy.address) as far, far.kv.watch("parts/", prefix=True, previous=True) as watch:
        client.kv.delete("parts/", prefix=True)
        seen = [watch.next(60)]
        proxy.cut()
        client.kv.put("parts/end", "")
        seen += [watch.next(60) for _ in keys]
    assert [entry.key for entry in seen] == [*keys, b"parts/end"]
    assert seen[0].value is None and seen[0].previous


def test_a_watch_starts_at_its_call_and_survives_a_timeout(client: quorate.Client) -> None:
    client.kv.put("w", "before")
    with client.kv.watch("w") as watch:
        with pytest.raises(TimeoutError):
            watch.next(0.05)
        revision = client.kv.put("w", "after")
        assert watch.next(60) == quorate.Change(b"w", b"after", revision)
    assert list(watch) == []


def test_a_transaction_runs_one_of_its_lists(client: quorate.Client) -> None:
    def create(value: str) -> quorate.TxnResult:
        return client.kv.txn([If.absent("t")], [Op.put("t", value)], [Op.get("t")])

    assert create("a")
    second = create("b")
    assert not second and second.entries[0].value == b"a"
    when = [If.exists("t"), If.value("t", "a"), If.revision("t", second.entries[0].revision)]
    assert client.kv.txn(when, [Op.delete("t")])
    assert client.kv.entry("t") is None


def test_a_key_with_a_ttl_expires(client: quorate.Client) -> None:
    with client.kv.watch("brief") as watch:
        client.kv.put("brief", "x", ttl=2)
        assert [watch.next(60).value for _ in range(2)] == [b"x", None]


def test_repeated_puts_with_a_ttl_collect_no_leases(client: quorate.Client) -> None:
    for _ in range(3):
        client.kv.put("cached", "x", ttl=3600)
    request = pb.session.ListRequest()
    eventually(lambda: sum(session.ttl.seconds == 3600 for session in client.call(request).sessions) == 1)


def test_a_session_is_renewed_and_its_keys_end_with_it(client: quorate.Client) -> None:
    with client.session(ttl=30) as session:
        client.kv.put("member", "x", session=session)
        assert client._core.runner.block(lambda: session._renew()) > 0
    assert client.kv.get("member") is None
    with pytest.raises(quorate.LockLost), client.session(ttl=4) as session:
        client.call(pb.session.CloseSessionRequest(session_id=session.id))
        assert session.wait_lost(60)


def test_raw_requests_and_stubs_reach_the_rest_of_the_api(client: quorate.Client) -> None:
    request = pb.kv.PutRequest(key=b"raw", value=b"1")
    assert client.call(request).revision < client.call(request).revision
    with client.stream(pb.lock.WatchRequest(name="raw")) as responses:
        assert isinstance(responses.next(60), pb.lock.WatchResponse)
    channel, metadata = client.channel()
    with channel:
        assert KvServiceStub(channel).Range(pb.kv.RangeRequest(key=b"raw"), timeout=60, metadata=metadata).count == 1
    with pytest.raises(quorate.OutOfRange) as caught:
        client.kv.get("raw", revision=1 << 60)
    assert pickle.loads(pickle.dumps(caught.value)).reason == "FUTURE_REVISION"
