"""Receives a message of a gRPC stream without a thread that waits for it.

This is the only use of grpcio's internals. Its threaded API can only block, and `grpc.aio` disturbs an
application that uses it in another event loop. `.ci/python` tests the oldest and the newest grpcio.
"""

from collections.abc import Callable
from importlib import import_module
from typing import Any

_channel: Any = import_module("grpc._channel")
_core: Any = import_module("grpc._cython.cygrpc")


def receive(call: Any, deliver: Callable[[bytes | None], object]) -> None:
    """Passes the next message to `deliver`, or None at the end. It is called in the thread of the call's channel."""
    state, operation = call._state, _core.OperationType.receive_message
    handle = _channel._event_handler(state, None)

    def received(event: Any) -> Any:
        is_finished = handle(event)
        message, state.response = state.response, None
        deliver(message)
        return is_finished

    with state.condition:
        if state.code is None:
            state.due.add(operation)
            if call._call.operate((_core.ReceiveMessageOperation(0),), received):
                return
            state.due.remove(operation)
    deliver(None)
