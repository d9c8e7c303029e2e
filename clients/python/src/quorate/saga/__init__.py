"""Sagas: starting, following and steering them, and a runner. The keys and events are those of crates/libs/saga."""

from ._definition import SagaStep
from ._transport import SagaTarget
from .runner import SagaRunner
from .service import ListedSaga, Saga, SagaEntry, Sagas

__all__ = ["ListedSaga", "Saga", "SagaEntry", "SagaRunner", "SagaStep", "SagaTarget", "Sagas"]
