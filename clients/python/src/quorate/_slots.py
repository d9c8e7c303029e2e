"""The bound on a client's calls in flight. Further ones wait in their order."""

import asyncio
from collections import deque

# Below the 100 calls that a proxy allows on a connection, which probes and the renewals share.
CALLS_MAX = 96


class Slots:
    def __init__(self) -> None:
        self._free = CALLS_MAX
        self._waiting: deque[asyncio.Future[bool]] = deque()

    async def enter(self, limit: float) -> bool:
        """Takes a slot, or returns false after `limit` seconds."""
        if self._free:
            self._free -= 1
            return True
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[bool] = loop.create_future()
        self._waiting.append(turn)
        timer = loop.call_later(limit, lambda: None if turn.done() else turn.set_result(False))
        try:
            return await turn
        except asyncio.CancelledError:
            if not turn.cancelled() and turn.result():
                self.leave()
            raise
        finally:
            timer.cancel()

    def leave(self) -> None:
        while self._waiting:
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(True)
                return
        self._free += 1
