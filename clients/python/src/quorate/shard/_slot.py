"""A member's decisions about one shard, without I/O. They are those of crates/libs/shard/src/protocol/machine.rs.

A slot compares the newest assignment with what the application holds, so a missed change costs nothing.
"""

from dataclasses import dataclass
from datetime import datetime
from typing import Literal, NamedTuple

from .assignment import Shard

Callback = Literal["prepare", "acquire", "release", "discard"]

_PAUSE_FIRST_SECONDS = 0.05
_PAUSE_MAX_SECONDS = 5.0
# A failure that the assignment does not show is reported again after this many attempts.
_ATTEMPTS_PER_REPORT = 12


class Role(NamedTuple):
    """The member's part in a shard. For `prepare`, the token is the present owner's."""

    kind: Literal["none", "prepare", "await", "serve", "release"]
    token: int = 0
    # Distinguishes a move from an earlier one that was cancelled.
    since: datetime | None = None


NONE = Role("none")


class LoadResult(NamedTuple):
    """The result of a load, which differs from what the assignment shows."""

    token: int
    shown: str
    # None for a success; otherwise it grows with the attempts.
    round: int | None


def role_in(shard: Shard, instance_id: str, session_id: int) -> Role:
    if shard.session_id == session_id:
        return Role("release" if shard.state == "releasing" else "serve", shard.fencing_token)
    if shard.next_session_id == session_id and shard.state == "preparing":
        return Role("prepare", shard.fencing_token, shard.state_time)
    if shard.next_session_id == session_id or (shard.state == "unowned" and shard.next == instance_id):
        return Role("await")
    return NONE


@dataclass(eq=False)
class Slot:
    number: int
    role: Role = NONE
    # The role for which the cluster has confirmed a report.
    reported: Role = NONE
    # The token under which the application has loaded the shard, or 0.
    loaded: int = 0
    # Whether the application has any state of it, be it only from `prepare` or a failed `acquire`.
    has_state: bool = False
    is_running: bool = False
    calls: int = 0
    # The newest grant that must not be served again, whatever an older snapshot shows.
    ended: int = 0
    failures: int = 0
    # The load according to the assignment, and the last result that the cluster has answered.
    shown: str = "unspecified"
    reported_result: LoadResult | None = None

    def assign(self, role: Role) -> None:
        released = Role("release", role.token)
        if role.kind == "serve" and (role.token <= self.ended or self.role == released):
            role = released
        if role != self.role:
            if self.role.kind in ("serve", "release"):
                self.ended = max(self.ended, self.role.token)
            self.role, self.failures = role, 0

    def goal(self, is_stopping: bool) -> Role:
        """The role to act on: a member that stops releases what it has, and takes nothing."""
        if not is_stopping:
            return self.role
        return Role("release", self.role.token) if self.role.kind in ("serve", "release") else NONE

    def due(self, is_stopping: bool) -> Callback | None:
        kind, token, _ = self.goal(is_stopping)
        if self.calls or (self.loaded and (kind, token) == ("serve", self.loaded)):
            return None
        if self.loaded:
            return "release" if (kind, token) == ("release", self.loaded) else "discard"
        if self.has_state and kind in ("none", "release"):
            return "discard"
        if kind == "serve":
            return "acquire"
        return "prepare" if kind == "prepare" and not self.has_state else None

    def completed(self, callback: Callback, token: int, has_succeeded: bool) -> None:
        if callback == "discard" or (callback == "release" and has_succeeded):
            self.loaded, self.has_state = 0, False
        else:
            self.has_state = True
            if callback == "acquire" and has_succeeded:
                self.loaded = token

    def pause(self) -> float:
        """The seconds before a failed callback is repeated."""
        self.failures += 1
        return min(_PAUSE_FIRST_SECONDS * 2.0 ** min(self.failures - 1, 10), _PAUSE_MAX_SECONDS)

    def has_report(self, is_stopping: bool) -> bool:
        """Whether it is ready or has released, and the cluster has not confirmed that.

        A member that stops reports only shards that were moving anyway, so that the others wait for it.
        """
        if self.is_running or self.reported == self.role:
            return False
        if self.role.kind == "prepare":
            return self.has_state and not self.loaded and not is_stopping
        return self.role.kind == "release" and not self.has_state

    def due_result(self, is_stopping: bool) -> LoadResult | None:
        """The result of its load, if the cluster lacks it. A failure does not give the grant away."""
        kind, token, _ = self.goal(is_stopping)
        if kind != "serve" or self.shown == "loaded":
            return None
        if self.loaded == token:
            result = LoadResult(token, self.shown, None)
        elif self.failures and self.shown != "failed":
            result = LoadResult(token, self.shown, (self.failures - 1) // _ATTEMPTS_PER_REPORT)
        else:
            return None
        return None if result == self.reported_result else result
