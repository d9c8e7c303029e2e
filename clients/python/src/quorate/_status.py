"""Turns a gRPC status into an exception, and decides what it means for earlier and later attempts."""

import random
from typing import Any

import grpc
from google.protobuf.duration_pb2 import Duration
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from . import errors
from .errors import OutcomeUnknown, QuorateError, Unavailable
from .generated import reasons

Code = grpc.StatusCode

_BY_REASON: dict[str, type[QuorateError]] = {
    "COMPACTED": errors.Compacted,
    "CONFIG_NOT_FOUND": errors.ConfigNotFound,
    "GROUP_NOT_FOUND": errors.GroupNotFound,
    "INVALID_CONFIG": errors.InvalidConfig,
    "INVALID_SQL": errors.InvalidSql,
    "LOCK_HELD": errors.LockHeld,
    "QUERY_FAILED": errors.QueryFailed,
    "RESOURCE_IN_USE": errors.ResourceInUse,
    "RESOURCE_NOT_FOUND": errors.ResourceNotFound,
    "RESULT_NOT_KEPT": errors.ResultNotKept,
    "SHARD_SET_EXISTS": errors.ShardSetExists,
    "SHARD_SET_IN_USE": errors.ShardSetInUse,
    "SHARD_SET_NOT_FOUND": errors.ShardSetNotFound,
    "STREAM_NOT_FOUND": errors.StreamNotFound,
    "TOO_LARGE": errors.TooLarge,
    "TRANSACTION_NOT_FOUND": errors.TransactionNotFound,
    "TRIMMED": errors.Trimmed,
    "VIEW_BEHIND": errors.ViewBehind,
    "WRONG_CONFIG_VERSION": errors.WrongConfigVersion,
    "WRONG_EXPECTED_VERSION": errors.WrongExpectedVersion,
    "WRONG_FENCING_TOKEN": errors.WrongFencingToken,
    "WRONG_IDENTITY": errors.WrongIdentity,
    "WRONG_RESOURCE": errors.WrongResource,
}
_BY_CODE: dict[grpc.StatusCode, type[QuorateError]] = {
    Code.ABORTED: errors.Aborted,
    Code.ALREADY_EXISTS: errors.AlreadyExists,
    Code.FAILED_PRECONDITION: errors.FailedPrecondition,
    Code.INVALID_ARGUMENT: errors.InvalidArgument,
    Code.NOT_FOUND: errors.NotFound,
    Code.OUT_OF_RANGE: errors.OutOfRange,
    Code.PERMISSION_DENIED: errors.PermissionDenied,
    Code.RESOURCE_EXHAUSTED: errors.ResourceExhausted,
    Code.UNAUTHENTICATED: errors.Unauthenticated,
    Code.UNIMPLEMENTED: errors.Refused,
}
DENIALS = (errors.Unauthenticated, errors.PermissionDenied)


def _fields(message: bytes, number: int) -> list[Any]:
    """Reads a field without its schema, which saves the dependency on Google's common protos."""
    fields: Any = UnknownFieldSet(Empty.FromString(message))
    return [field.data for field in fields if field.field_number == number]


def _text(message: bytes, number: int) -> str:
    return b"".join(_fields(message, number)).decode()


def was_not_sent(failure: Any) -> bool:
    """gRPC has no other sign that a request never left: a broken connection has the same code."""
    is_unconnected = (failure.details() or "").startswith("failed to connect to all addresses")
    return is_unconnected and failure.code() == Code.UNAVAILABLE


def from_rpc(failure: Any) -> QuorateError:
    """The exception for a failed gRPC call."""
    code, message = failure.code(), failure.details() or failure.code().name
    reason, metadata, retry_after = "", {}, 0.0
    status = dict(failure.trailing_metadata() or ()).get("grpc-status-details-bin", b"")
    for detail in _fields(status, 3):
        kind, body = _text(detail, 1), b"".join(_fields(detail, 2))
        if kind.endswith("/google.rpc.ErrorInfo"):
            reason = _text(body, 1)
            metadata = {_text(entry, 1): _text(entry, 2) for entry in _fields(body, 3)}
        elif kind.endswith("/google.rpc.RetryInfo"):
            retry_after = Duration.FromString(b"".join(_fields(body, 1))).ToNanoseconds() / 1e9
    error = _BY_REASON.get(reason) or _BY_CODE.get(code, OutcomeUnknown)
    if (code == Code.UNAVAILABLE and reason) or was_not_sent(failure):
        error = Unavailable
    # With TLS 1.3, a node rejects a certificate after the handshake, and gRPC hides its alert.
    if not reason and "TSI_DATA_CORRUPTED" in message:
        message += "; the node may require a client certificate that it trusts: check tls_client_cert"
    return error(message, code=code, reason=reason, metadata=metadata, retry_after=retry_after)


def from_renewal(refusal: Any) -> QuorateError:
    """The exception for a renewal that was refused on its stream."""
    code = next(code for code in Code if code.value[0] == refusal.code)
    error = _BY_REASON.get(refusal.reason) or _BY_CODE.get(code, errors.Refused)
    return error(refusal.message, code=code, reason=refusal.reason)


def unchanged(error: QuorateError) -> QuorateError:
    """The error for a call that is known to have changed nothing."""
    if isinstance(error, OutcomeUnknown):
        return Unavailable(str(error), code=error.code, reason=error.reason, metadata=error.metadata)
    return error


def backoff(failures: int) -> float:
    """The pause after so many failures, in seconds: exponential with jitter, up to half a second."""
    return min(0.01 * 2.0 ** min(failures, 10), 0.5) * random.uniform(0.5, 1)


def is_transient(error: QuorateError) -> bool:
    """Whether another attempt may succeed."""
    if isinstance(error, errors.Unauthenticated):
        return error._may_retry
    return isinstance(error, Unavailable | OutcomeUnknown) or error.reason in reasons.TRANSIENT


def is_denied_permanently(error: QuorateError) -> bool:
    """Whether the call was denied, and no renewal of its token will change that."""
    if isinstance(error, errors.Unauthenticated):
        return not (error._may_retry or error._awaits_token)
    return isinstance(error, errors.PermissionDenied)


def is_fault(error: QuorateError) -> bool:
    """Whether the node has failed in a way that waiting does not fix, as with an unreadable disk."""
    return not error.reason and error.code in (Code.CANCELLED, Code.UNKNOWN, Code.INTERNAL, Code.DATA_LOSS)


def settles_earlier_attempts(error: QuorateError) -> bool:
    """Whether an earlier attempt that is still in flight would certainly be refused too."""
    facts = error.metadata
    if error.reason == "TOO_LARGE":
        # The work of a request depends on the state, but its own size does not.
        return "exceeded" not in facts and "lease_id" not in facts
    if error.reason == "SESSION_NOT_FOUND":
        # Unlike the id of a session, that of a lease may be used again.
        return "lease_id" not in facts
    if error.reason == "WRONG_EXPECTED_VERSION":
        # An old version never becomes current again, but a deleted stream matches 0.
        expected, actual = facts.get("expected", ""), facts.get("actual_version", "")
        return expected.isdigit() and actual.isdigit() and 0 < int(expected) < int(actual)
    if error.reason:
        return error.reason in reasons.FINAL | reasons.EXPIRING | reasons.DONE
    # Permissions and quotas are checked before the request id is.
    return not isinstance(error, (errors.ResourceExhausted, *DENIALS))
