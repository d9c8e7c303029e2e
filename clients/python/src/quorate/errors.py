"""The exceptions of the client. docs/reference/errors.md lists the reasons and their metadata.

A failed change raises `Refused` or `Unavailable` only if it has not taken effect and never will.
Otherwise it raises `OutcomeUnknown`. The exception is a late grant or registration, which expires.
"""

from collections.abc import Mapping
from typing import Any

import grpc

# The metadata of a refusal by a member that does not serve a shard.
NOT_OWNER = "quorate-not-owner"


class QuorateError(Exception):
    """The base of all errors of calls.

    `reason` is the node's reason, such as `LOCK_HELD`, or empty. `metadata` has its facts.
    `retry_after` is the pause that the node asks for, in seconds.
    """

    def __init__(
        self,
        message: str = "",
        *,
        code: grpc.StatusCode = grpc.StatusCode.UNKNOWN,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
        retry_after: float = 0,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.reason = reason
        self.metadata = dict(metadata or {})
        self.retry_after = retry_after


class OutcomeUnknown(QuorateError):
    """The change may or may not take effect. Repeat it with this `request_id`, or read the state."""

    # None if no id makes a repetition safe.
    request_id: str | None = None


class TransactionUnknown(OutcomeUnknown):
    """The transaction may have committed. A resolver completes it; `transactions.abort` returns its outcome."""

    transaction_id: str = ""


class ResultNotKept(QuorateError):
    """The change took effect, but its response was lost. Do not repeat it."""


class Unavailable(QuorateError):
    """No node served the call in time. Nothing was changed."""


class ClientClosed(QuorateError):
    """The client was closed."""


class LockLost(QuorateError):
    """A lock, leadership or session is no longer held. Stop the work that it guards."""


class Refused(QuorateError):
    """The cluster refused the request. Nothing was changed."""


class TransactionAborted(Refused):
    """The transaction is aborted everywhere. To try again, begin a new one.

    `cause` is `BRANCH_FAILED`, `COMPARISON_FAILED`, `SESSION_ENDED`, `REQUESTED`, `TOO_MANY_UNFINISHED`,
    `FORGOTTEN`, or the reason of a refusal. An error of a driver, if known, is in `__cause__`.
    """

    transaction_id: str = ""
    cause: str = ""


class NotOwner(Refused):
    """The member does not serve `shard`. `fencing_token` is the newest one of the shard that it knows."""

    def __init__(self, shard: int, fencing_token: int) -> None:
        super().__init__(f"this member does not serve shard {shard}; call its owner", code=grpc.StatusCode.UNAVAILABLE)
        self.shard = shard
        self.fencing_token = fencing_token

    def abort(self, context: Any) -> Any:
        """Ends a gRPC call that has had no effect, so that a router repeats it. With `grpc.aio`, await this."""
        context.set_trailing_metadata([(NOT_OWNER, str(self.fencing_token))])
        return context.abort(self.code, str(self))


class InvalidArgument(Refused):
    """A field is missing, malformed or out of range."""


class NotFound(Refused):
    """The object does not exist."""


class AlreadyExists(Refused):
    """The name or id is in use."""


class FailedPrecondition(Refused):
    """The state of the cluster does not allow the request."""


class Aborted(Refused):
    """A concurrent change came first. Read again, and decide again."""


class OutOfRange(Refused):
    """The revision, version or position is no longer kept, or does not exist yet."""


class ResourceExhausted(Refused):
    """A quota or disk is full, or the cluster stayed overloaded until the timeout."""


class Unauthenticated(Refused):
    """The credential is missing or not valid."""

    # Whether the token has been replaced or may be in a moment, and whether it is a JWT that may be later.
    _may_retry = False
    _awaits_token = False


class PermissionDenied(Refused):
    """The user lacks a grant."""


class TooLarge(InvalidArgument):
    """The request, its work or its result exceeds a limit. Split it."""


class InvalidConfig(InvalidArgument):
    """The document does not parse, or does not fit its schema, type or rules."""


class InvalidSql(InvalidArgument):
    """The statement is wrong at `line` and `column` of `metadata`."""


class ConfigNotFound(NotFound):
    """The document or version does not exist."""


class GroupNotFound(NotFound):
    """The consumer group does not exist."""


class ResourceNotFound(NotFound):
    """The database is not set up or not registered. Run `quorate transactions init`."""


class SagaNotFound(NotFound):
    """The saga was never started, or it has ended and its events are no longer kept."""


class TransactionNotFound(NotFound):
    """The transaction does not exist for this user."""


class StreamNotFound(NotFound):
    """The stream has no events yet, or was deleted."""


class ShardSetNotFound(NotFound):
    """The shard set does not exist."""


class ShardSetExists(AlreadyExists):
    """A shard set has this name, and another service or number of shards."""


class ShardSetInUse(FailedPrecondition):
    """The shard set has a member, or one of its shards is held."""


class LockHeld(FailedPrecondition):
    """Another client held the lock until `wait` ended."""


class WrongFencingToken(FailedPrecondition, LockLost):
    """The lock is not held with this token."""


class WrongIdentity(FailedPrecondition):
    """The subscription began at another cluster, for example before a restore."""


class WrongResource(FailedPrecondition):
    """The database is not the one that is registered under its name, or it cannot prepare transactions."""


class ResourceInUse(FailedPrecondition):
    """The database has unfinished branches."""


class SagaEnded(FailedPrecondition):
    """The saga has ended, so it cannot be retried, cancelled or abandoned."""


class TooLateToCancel(FailedPrecondition):
    """All actions of the saga have succeeded, so its confirmations may have begun."""


class StepRefused(FailedPrecondition):
    """The barrier refuses this call of a saga. Roll back, and answer with HTTP 409 or gRPC's ABORTED."""


class QueryFailed(FailedPrecondition):
    """An event does not fit its source, or an expression has no value."""


class ViewBehind(FailedPrecondition):
    """The materialized view has not reached the position in time. `metadata` has its `position` and `lag_ms`."""

    # The cluster that has refused.
    _cluster = ""


class WrongExpectedVersion(Aborted):
    """The stream is at `actual_version` of `metadata`."""


class WrongConfigVersion(Aborted):
    """The document is at `version` of `metadata`."""


class Compacted(OutOfRange):
    """The revision is no longer kept. Read the current state, and watch from there."""


class Trimmed(OutOfRange):
    """The events before `first_version` of `metadata` were removed."""
