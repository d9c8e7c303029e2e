"""The list of what needs attention, in a cluster and in its applications."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from . import pb


@dataclass(frozen=True)
class Problem:
    """Something that needs attention.

    `code` is stable, such as `node_down`. `severity` is `notice`, `warning` or `critical`, and `scope` is
    `cluster` or `application`. `runbook` is the path of its entry in the documentation.
    """

    code: str
    severity: str
    scope: str
    object_kind: str
    object: str
    since: datetime | None
    summary: str
    runbook: str
    details: Mapping[str, str]


@dataclass(frozen=True)
class ProblemList:
    """The problems, the numbers of those that were cut by code, and what was not checked.

    All is well only if `problems` and `unchecked` are empty.
    """

    problems: list[Problem]
    omitted: Mapping[str, int]
    unchecked: list[str]

    @staticmethod
    def _of(response: pb.cluster.ListProblemsResponse) -> ProblemList:
        omitted = {_code(cut.code): cut.count for cut in response.omitted}
        unchecked = [part.reason for part in response.unchecked]
        return ProblemList([_problem(found) for found in response.problems], omitted, unchecked)


def _problem(found: pb.cluster.Problem) -> Problem:
    return Problem(
        code=_code(found.code),
        severity=_name(pb.cluster.Severity, found.severity, "SEVERITY_"),
        scope=_name(pb.cluster.ProblemScope, found.scope, "PROBLEM_SCOPE_"),
        object_kind=found.object_kind,
        object=found.object,
        since=found.since.ToDatetime(UTC) if found.HasField("since") else None,
        summary=found.summary,
        runbook=found.runbook,
        details=dict(found.details),
    )


def _code(number: int) -> str:
    return _name(pb.cluster.ProblemCode, number, "PROBLEM_CODE_")


def _name(enum: Any, number: int, prefix: str) -> str:
    # A newer node may have more values.
    return str(enum.Name(number)).removeprefix(prefix).lower() if number in enum.values() else "unknown"
