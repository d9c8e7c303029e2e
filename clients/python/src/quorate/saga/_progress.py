"""An open saga as its key stores it, and what follows from each outcome; without I/O or clocks.

The rules are those of crates/libs/saga/src/protocol (G1 and G3): a call is made only after the key shows that it
is due, and each write compares the key.
"""

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from .. import pb
from ..event import Event, Filter, _append, _json
from ..kv import If, Op
from ._definition import Definition, StoredStep, Url, field, members

_ERROR_BYTES_MAX = 512
_PAUSE_MS = 100
_PAUSE_MS_MAX = 60_000
# How long an action waits at most until its key is read again, which may show a cancellation.
_ACTION_WAIT_MS_MAX = 10_000
_STORED = ("state", "operation", "step", "failures", "error", "cause", "deadline_ms", "retry_ms")


class Note(NamedTuple):
    """An event to append to a saga's history."""

    type: str
    step: str = ""
    error: str = ""


class Outcome(NamedTuple):
    """The result of an attempt. An unknown one may or may not have taken effect."""

    kind: Literal["succeeded", "refused", "unknown"]
    why: str = ""


def fit(error: str) -> str:
    """An error as one line that a saga can store."""
    encoded = error.strip().encode(errors="replace")
    kept = encoded[:_ERROR_BYTES_MAX].decode(errors="ignore")
    return re.sub("[\0-\x1f\x7f-\x9f]", " ", kept) + ("..." if len(encoded) > _ERROR_BYTES_MAX else "")


def span(millis: int) -> str:
    return f"{millis}ms" if millis < 1000 else f"{millis / 1000:.8g}s"


def valid_json(data: bytes) -> str:
    text = data.decode()
    json.loads(text, parse_int=str)
    return text


@dataclass
class Progress:
    """The value of a key. A method that changes it returns the events of that change."""

    definition: Definition
    state: str = "running"
    operation: str = "action"
    step: int = 0
    failures: int = 0
    error: str = ""
    cause: str = ""
    deadline_ms: int = 0
    retry_ms: int = 0

    @staticmethod
    def parse(value: bytes) -> Progress:
        """Raises `ValueError` unless it is an open saga."""
        try:
            fields = members(valid_json(value))
            stored = {name: field(fields, name, getattr(Progress, name)) for name in _STORED}
            saga = Progress(Definition(fields.get("definition", "")), **stored)
            if saga.step >= len(saga.definition.steps) or saga.operation not in saga.due.urls:
                raise ValueError(f"step {saga.step} has no {saga.operation}")
            if saga.state not in ("running", "stuck"):
                raise ValueError(f"its state is {saga.state}")
        except ValueError as error:
            raise ValueError(f"the key holds no saga: {error}") from None
        return saga

    @property
    def due(self) -> StoredStep:
        return self.definition.steps[self.step]

    def stick_if_forbidden(self, allows: Callable[[Url], bool]) -> list[Note] | None:
        """Another runner may have called an action, so the saga cannot simply end."""
        steps = self.definition.steps
        if self.operation == "compensate":
            urls = [step.urls["compensate"] for step in steps[: self.step + 1] if "compensate" in step.urls]
        else:
            urls = [url for step in steps for url in step.urls.values()]
        for url in urls:
            if not allows(Url.parse(url)):
                return self._stick(f"the runner does not allow {url}; add it with --allow, then retry the saga")
        return None

    def expire_if_late(self, now_ms: int) -> list[Note] | None:
        """Also starts the time limit of an action."""
        if self.operation != "action":
            return None
        self.deadline_ms = self.deadline_ms or now_ms + self.due.timeout_ms
        return self._expire(self.error) if now_ms >= self.deadline_ms else None

    def pause_ms(self, now_ms: int) -> int:
        """How long to wait before the next attempt."""
        is_action = self.operation == "action"
        pause = (min(self.retry_ms, self.deadline_ms) if is_action else self.retry_ms) - now_ms
        # A longer one comes from a runner whose clock is ahead.
        if not 0 < pause <= _PAUSE_MS_MAX:
            return 0
        return min(pause, _ACTION_WAIT_MS_MAX) if is_action else pause

    def timeout_ms(self, now_ms: int) -> int:
        limit = self.due.timeout_ms
        return min(limit, self.deadline_ms - now_ms) if self.operation == "action" else limit

    def called(self, now_ms: int, outcome: Outcome) -> list[Note]:
        is_action = self.operation == "action"
        if outcome.kind == "succeeded":
            return [self.succeed()]
        if outcome.kind == "refused" and is_action:
            return self.fail(f"refused: {outcome.why}")
        self.failures = min(self.failures + 1, 2**32 - 1)
        if is_action and now_ms >= self.deadline_ms:
            return self._expire(outcome.why)
        if not is_action and self.failures >= self.definition.attempts:
            return self._stick(outcome.why)
        self.retry_ms = now_ms + min(_PAUSE_MS << min(self.failures - 1, 10), _PAUSE_MS_MAX)
        self.error = fit(outcome.why)
        return []

    def succeed(self) -> Note:
        name, count = self.due.name, len(self.definition.steps)
        kind = {"action": "StepSucceeded", "confirm": "StepConfirmed", "compensate": "StepCompensated"}[self.operation]
        if self.operation == "compensate":
            self._advance("compensate", range(self.step - 1, -1, -1))
        elif self.operation == "action" and self.step + 1 == count:
            self._advance("confirm", range(count))
        else:
            self._advance(self.operation, range(self.step + 1, count))
        return Note(kind, name)

    def fail(self, error: str) -> list[Note]:
        name = self.due.name
        self.compensate(f"step {name}: {error}")
        return [Note("StepFailed", name, fit(error))]

    def compensate(self, cause: str) -> None:
        """The action that is due may have taken effect, so its step is compensated too."""
        self.cause = fit(cause)
        self._advance("compensate", range(self.step, -1, -1))

    def resume(self) -> list[Note]:
        self.state, self.failures, self.error, self.retry_ms = "running", 0, "", 0
        return [Note("SagaRetried", self.due.name)]

    def _expire(self, error: str) -> list[Note]:
        return self.fail(f"no success within {span(self.due.timeout_ms)}: {error}")

    def _stick(self, error: str) -> list[Note]:
        self.state, self.error = "stuck", fit(error)
        return [Note("SagaStuck", self.due.name, self.error)]

    def _advance(self, operation: str, steps: range) -> None:
        """Continues with the first of these steps that has the operation, or ends the saga."""
        for at in steps:
            if operation in self.definition.steps[at].urls:
                self.state, self.operation, self.step = "running", operation, at
                self.failures, self.deadline_ms, self.retry_ms, self.error = 0, 0, 0, ""
                return
        self.state = "compensated" if operation == "compensate" else "completed"


@dataclass(frozen=True)
class Guard:
    """A saga whose key must still have this revision. With 0 it must have no key, and no event after `position`."""

    queue: str
    id: str
    revision: int
    position: int = 0

    def transition(self, saga: Progress, notes: Sequence[Note]) -> pb.transaction.WriteRequest:
        """The write that stores a saga with these events, or deletes an ended one and adds its last event."""
        if saga.state == "completed":
            return self.write(None, [*notes, Note("SagaCompleted")])
        if saga.state == "compensated":
            return self.write(None, [*notes, Note("SagaCompensated", "", saga.cause)])
        progress = _json({name: getattr(saga, name) for name in _STORED})
        return self.write(b'%s,"definition":%s}' % (progress[:-1], saga.definition.text.encode()), notes)

    def write(self, value: bytes | None, notes: Sequence[Note]) -> pb.transaction.WriteRequest:
        key, tags = f"{self.queue}/{self.id}", [f"saga:{self.id}"]
        change = Op.delete(key) if value is None else Op.put(key, value)
        keys = pb.kv.TxnRequest(compare=[If.revision(key, self.revision)], success=[change])
        events = []
        for kind, step, error in notes:
            data = {name: text for name, text in (("error", error), ("step", step)) if text}
            events.append(Event(kind, data, key=self.id, tags=tags))
        # The key is also missing once another operator has restored the saga and it has ended.
        own = [] if self.revision else [Filter(stream_prefix=self.queue, tags=tags)]
        append = _append(self.queue, events, none_match=own, after=self.position) if events else None
        return pb.transaction.WriteRequest(keys=keys, events=append)
