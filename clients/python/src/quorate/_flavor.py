"""Gives one implementation two interfaces: blocking, and asyncio.

Every handle is generic over its flavor. `@operation` turns a coroutine into a method that blocks or is
awaited, and the type checker knows which.
"""

import asyncio
import functools
import weakref
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from types import MethodType
from typing import Any, Concatenate, Self, overload

from google.protobuf.message import Message

from ._core import Core
from ._runner import Work, is_on_loop
from ._values import Seconds, seconds
from .errors import ClientClosed


class Blocking:
    """The flavor of the handles of `quorate.Client`, as in `Lock[Blocking]`."""


class Async:
    """The flavor of the handles of `quorate.aio.Client`, as in `Lock[Async]`."""


type Flavor = Blocking | Async


class Handle[F: Flavor]:
    """An object that belongs to a client."""

    def __init__(self, parent: Handle[F]) -> None:
        self._core: Core = parent._core
        self._is_async: bool = parent._is_async

    def _expect(self, *, is_async: bool) -> None:
        if is_async != self._is_async:
            use = "`async with` and `async for`" if self._is_async else "`with` and `for`, or quorate.aio"
            raise TypeError(f"use {use} for this {type(self).__name__}")


def run_now[T](work: Work[T]) -> T:
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking driver never suspends")


class Caller[F: Flavor](Handle[F]):
    """A handle with coroutines that run in the caller's thread or task."""

    def _run(self, work: Work[Any]) -> Any:
        return work if self._is_async else run_now(work)

    async def _wait[T](self, start: Callable[[], Work[T]], *, closes: bool = False) -> T:
        runner = self._core.runner
        return await runner.wait(start, closes=closes) if self._is_async else runner.block(start, closes=closes)

    async def _call[R: Message](self, request: Message, response: type[R]) -> R:
        return await self._wait(lambda: self._core.call(request, response))


class operation[**P, T]:
    """A method whose body runs on the background thread."""

    _IS_DIRECT = False

    def __init__(self, body: Callable[Concatenate[Any, P], Work[T]]) -> None:
        def blocking(handle: Handle[Any], *args: P.args, **kwargs: P.kwargs) -> T:
            if self._IS_DIRECT and not is_on_loop():
                return run_now(body(handle, *args, **kwargs))
            return handle._core.runner.block(lambda: body(handle, *args, **kwargs))

        async def awaited(handle: Handle[Any], *args: P.args, **kwargs: P.kwargs) -> T:
            return await handle._core.runner.wait(lambda: body(handle, *args, **kwargs))

        self._body = body
        self._blocking = functools.wraps(body)(blocking)
        self._awaited = functools.wraps(body)(awaited)

    @overload
    def __get__(self, handle: None, owner: type) -> Callable[Concatenate[Any, P], Work[T]]: ...
    @overload
    def __get__(self, handle: Handle[Blocking], owner: type) -> Callable[P, T]: ...
    @overload
    def __get__(self, handle: Handle[Async], owner: type) -> Callable[P, Work[T]]: ...
    def __get__(self, handle: Handle[Any] | None, owner: type) -> Any:
        if handle is None:
            return self._body
        return MethodType(self._awaited if handle._is_async else self._blocking, handle)


class direct[**P, T](operation[P, T]):
    """An operation that awaits only `Core.call`. The blocking client runs it in the caller's thread."""

    _IS_DIRECT = True


class Scope[F: Flavor](Handle[F]):
    """A handle that is open during a `with` block. It is used once.

    If opening is interrupted at any point, even after it has succeeded, the handle is closed again.
    """

    _is_used = False

    async def _open(self) -> None:
        raise NotImplementedError

    async def _close(self) -> None:
        """Never fails, and may be called at any time and repeatedly."""
        raise NotImplementedError

    def _report(self, error: BaseException | None) -> None:
        """Raises the handle's own failure at the end of the block, unless that has ended with `error`."""

    def _begin(self, *, is_async: bool) -> None:
        self._expect(is_async=is_async)
        if self._is_used:
            raise RuntimeError(f"this {type(self).__name__} was used already; get a new one from the client")
        self._is_used = True

    def _abandon(self) -> None:
        runner = self._core.runner
        runner.soon(lambda: runner.finish(self._close()))

    def __enter__(self) -> Self:
        self._begin(is_async=False)
        try:
            self._core.runner.block(self._open)
        except BaseException:
            self._abandon()
            raise
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self._core.runner.is_connected:
            try:
                self._core.runner.block(self._close, closes=True)
            except BaseException:
                # Ctrl-C may have come before the work began.
                self._abandon()
                raise
        self._report(error)

    async def __aenter__(self) -> Self:
        self._begin(is_async=True)
        try:
            await self._core.runner.wait(self._open)
        except BaseException:
            self._abandon()
            raise
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self._core.runner.is_connected:
            await self._core.runner.wait(self._close, closes=True)
        self._report(error)

    @overload
    def start(self: Scope[Blocking]) -> None: ...
    @overload
    def start(self: Scope[Async]) -> Work[None]: ...
    def start(self) -> Any:
        """Does what the start of a `with` block does."""

        async def awaited() -> None:
            await Scope.__aenter__(self)

        if self._is_async:
            return awaited()
        self.__enter__()
        return None

    @overload
    def close(self: Scope[Blocking]) -> None: ...
    @overload
    def close(self: Scope[Async]) -> Work[None]: ...
    def close(self) -> Any:
        """Does what the end of a `with` block does."""
        return self.__aexit__(None, None, None) if self._is_async else self.__exit__(None, None, None)


class _Source[T]:
    """Reads one batch ahead of a stream's reader, and only when it is asked to."""

    def __init__(self, core: Core, batches: AsyncGenerator[Iterable[T]]) -> None:
        self.items: deque[T] = deque()
        self.is_ended = False
        self.error: Exception | None = None
        self._runner = core.runner
        self._batches = batches
        self._pulling: asyncio.Task[None] | None = None

    async def pull(self) -> None:
        # A task of its own, so that a reader that is cancelled loses nothing.
        if self._pulling is None or self._pulling.done():
            self._pulling = self._runner.background(self._pull())
        await asyncio.wait([self._pulling])

    async def _pull(self) -> None:
        try:
            self.items.extend(await anext(self._batches))
        except StopAsyncIteration:
            self.is_ended = True
        except Exception as error:
            self.error = error
        except asyncio.CancelledError:
            if not self.is_ended:
                self.error = ClientClosed("the client was closed")
            raise

    async def fill(self, timeout: float | None) -> None:
        async def until_ready() -> None:
            while not (self.items or self.is_ended or self.error):
                await self.pull()

        try:
            await asyncio.wait_for(until_ready(), timeout)
        except TimeoutError:
            raise TimeoutError(f"nothing arrived within {timeout} s") from None

    async def close(self) -> None:
        self.is_ended, self.error = True, None
        if self._pulling and self._pulling.cancel():
            await asyncio.wait([self._pulling])
        self.items.clear()
        await self._batches.aclose()

    def close_soon(self) -> None:
        self._runner.soon(lambda: self._runner.finish(self.close()))


class Stream[F: Flavor, T](Scope[F]):
    """An iterator over results from the cluster, for one reader. It keeps one response in memory.

    It ends with `close`, with its `with` block, or when it is dropped. After an error it raises that
    error again. A read that times out or is cancelled loses nothing.
    """

    def __init__(self, parent: Handle[F], batches: AsyncGenerator[Iterable[T]]) -> None:
        super().__init__(parent)
        self._source = _Source(self._core, batches)
        weakref.finalize(self, self._source.close_soon).atexit = False

    async def _opened(self) -> Self:
        """Waits for the first response, so that the call fails and not the first iteration."""
        assert isinstance(self, Stream)
        await self._source.pull()
        if self._source.error:
            raise self._source.error
        return self

    async def _open(self) -> None:
        pass

    async def _close(self) -> None:
        await self._source.close()

    def _take(self, end: type[Exception]) -> T:
        try:
            return self._source.items.popleft()
        except IndexError:
            raise self._source.error or end from None

    def _next(self, timeout: float | None) -> T:
        self._expect(is_async=False)
        if not (self._source.items or self._source.is_ended):
            self._core.runner.block(lambda: self._source.fill(timeout))
        return self._take(StopIteration)

    async def _anext(self, timeout: float | None) -> T:
        self._expect(is_async=True)
        if not (self._source.items or self._source.is_ended):
            await self._core.runner.wait(lambda: self._source.fill(timeout))
        return self._take(StopAsyncIteration)

    @overload
    def next(self: Stream[Blocking, T], timeout: Seconds) -> T: ...
    @overload
    def next(self: Stream[Async, T], timeout: Seconds) -> Work[T]: ...
    def next(self, timeout: Seconds) -> Any:
        """The next item. Raises `TimeoutError` if none arrives in time; the stream then continues."""
        limit = max(seconds(timeout), 0.001)
        return self._anext(limit) if self._is_async else self._next(limit)

    def __iter__(self) -> Stream[F, T]:
        return self

    def __next__(self) -> T:
        return self._next(None)

    def __aiter__(self) -> Stream[F, T]:
        return self

    async def __anext__(self) -> T:
        return await self._anext(None)
