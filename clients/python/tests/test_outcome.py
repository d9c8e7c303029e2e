"""What a call reports after a sequence of failures that real nodes produce too rarely."""

import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

import quorate
from quorate import _core, _nodes, _status, errors, pb
from quorate._flavor import run_now

ROOT = Path(__file__).parents[3]
BROKEN = errors.OutcomeUnknown("the connection broke", code=grpc.StatusCode.UNAVAILABLE)
NO_QUORUM = errors.Unavailable(reason="NO_QUORUM")
NO_SPACE = errors.ResourceExhausted(reason="NO_SPACE")
FORGOTTEN = errors.FailedPrecondition(reason="REQUEST_FORGOTTEN")


def conflict(expected: int) -> Exception:
    facts = {"expected": str(expected), "actual_version": "2"}
    return errors.WrongExpectedVersion(reason="WRONG_EXPECTED_VERSION", metadata=facts)


Script = Callable[..., list[str]]


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> Script:
    """Makes puts fail with these errors, of which the last one repeats; None succeeds. Returns their ids."""

    def install(*failures: Exception | None) -> list[str]:
        ids: list[str] = []

        async def unary(_: Any, path: str, request: bytes, *rest: Any) -> tuple[bytes, str]:
            if path.endswith("/Put"):
                ids.append(quorate.pb.kv.PutRequest.FromString(request).request_id)
                if failure := failures[min(len(ids), len(failures)) - 1]:
                    raise failure
            return b"", ""

        monkeypatch.setattr(_nodes.Node, "unary", unary)
        monkeypatch.setattr(_nodes.Node, "block", lambda *arguments: run_now(unary(*arguments)))
        return ids

    return install


@pytest.mark.parametrize(
    ("failures", "expected"),
    [
        ([NO_QUORUM], errors.Unavailable),
        ([BROKEN, NO_QUORUM], errors.OutcomeUnknown),
        ([NO_QUORUM, NO_SPACE], errors.ResourceExhausted),
        ([BROKEN, NO_SPACE], errors.OutcomeUnknown),
        ([BROKEN, conflict(0)], errors.OutcomeUnknown),
        ([BROKEN, conflict(1)], errors.WrongExpectedVersion),
        ([BROKEN, errors.ConfigNotFound(reason="CONFIG_NOT_FOUND")], errors.OutcomeUnknown),
        ([BROKEN, errors.InvalidSql(reason="INVALID_SQL")], errors.OutcomeUnknown),
        ([BROKEN, errors.TooLarge(reason="TOO_LARGE", metadata={"exceeded": "work"})], errors.OutcomeUnknown),
        ([BROKEN, errors.TooLarge(reason="TOO_LARGE")], errors.TooLarge),
        ([BROKEN, FORGOTTEN], errors.OutcomeUnknown),
        ([BROKEN, errors.PermissionDenied(reason="PERMISSION_DENIED")], errors.OutcomeUnknown),
        ([BROKEN, errors.WrongFencingToken(reason="WRONG_FENCING_TOKEN")], errors.WrongFencingToken),
        ([BROKEN, errors.ResultNotKept(reason="RESULT_NOT_KEPT")], errors.ResultNotKept),
    ],
)
@pytest.mark.parametrize("is_connected", [False, True])
def test_a_change_is_reported_as_refused_only_if_no_attempt_can_have_taken_effect(
    script: Script, failures: list[Exception], expected: type[Exception], is_connected: bool
) -> None:
    ids = script(*failures)
    timeout = 1 if failures[-1] is NO_QUORUM else 60
    with quorate.Client("a:1", timeout=timeout, use_environment=False) as client, pytest.raises(expected):
        # A connected client makes the first attempt in the caller's thread.
        if is_connected:
            client.kv.get("k")
        client.kv.put("k", "v")
    assert len(set(ids)) == 1


def test_a_clock_that_is_behind_is_corrected_and_the_request_gets_a_new_id(script: Script) -> None:
    ahead = int(time.time() + 3600) * 1000
    ids = script(errors.FailedPrecondition(reason="REQUEST_FORGOTTEN", metadata={"cluster_time_ms": str(ahead)}), None)
    with quorate.Client("a:1", timeout=60, use_environment=False) as client:
        client.kv.put("k", "v")
    assert uuid.UUID(ids[0]).int >> 80 < ahead - 1 <= uuid.UUID(ids[1]).int >> 80


def test_a_rejected_client_certificate_is_named() -> None:
    failure = Mock(code=lambda: grpc.StatusCode.UNAVAILABLE, trailing_metadata=tuple)
    failure.details.return_value = "Unwrap failed (TSI_DATA_CORRUPTED)"
    assert "client certificate" in str(_status.from_rpc(failure))


def test_the_rules_match_the_vectors_that_rust_shares() -> None:
    vectors = (ROOT / "proto/quorate/options/v1/vectors.txt").read_text()
    for verdict, *words in (line.split() for line in vectors.splitlines() if not line.startswith("#")):
        if verdict == "faults":
            assert words == [code.name for code in grpc.StatusCode if _status.is_fault(errors.QuorateError(code=code))]
        else:
            error = errors.QuorateError(reason=words[0], metadata=dict(fact.split("=") for fact in words[1:]))
            assert _status.settles_earlier_attempts(error) == (verdict == "settles"), words


def test_the_options_of_a_method_decide_whether_it_is_repeated() -> None:
    requests = [pb.transaction.ResolveRequest(), pb.kv.PutRequest(), pb.auth.InitRequest(), pb.group.FetchRequest()]
    assert [_core.method_of(request)[1] for request in requests] == ["read", "write", "write", "once"]
