"""The background thread for renewals, streams, retries and the calls of asyncio, and the ways to wait for them.

Renewals therefore continue while the user's thread or event loop is busy. The thread starts with the
first call, so that a process can fork before that.

A signal handler may wait for this thread while the code that it has interrupted holds a mutex. So this
thread avoids the mutexes of callers, including those in log handlers and in `concurrent.futures`.
"""

import asyncio
import atexit
import concurrent.futures
import contextlib
import inspect
import logging
import os
import queue
import threading
import traceback
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

from .errors import ClientClosed, QuorateError

type Work[T] = Coroutine[Any, Any, T]

log = logging.getLogger("quorate")

_EXIT_SECONDS = 2
_RECORDS_MAX = 10_000
_STARTS_MAX = 8
_THREAD_NAME = "quorate-client-loop"


class _Process:
    def __init__(self) -> None:
        self.mutex = threading.RLock()
        self.loop: asyncio.AbstractEventLoop | None = None
        self.runners: weakref.WeakSet[Runner] = weakref.WeakSet()
        # The loop itself refers to its tasks only weakly.
        self.tasks: set[asyncio.Task[Any]] = set()
        self.records: queue.SimpleQueue[logging.LogRecord] = queue.SimpleQueue()
        self.starts = asyncio.Semaphore(_STARTS_MAX)
        self.is_exiting = False
        self.is_unsafe_fork = False


process = _Process()
# A child must not finalize the loop and the connections that it shares with its parent.
_inherited: list[object] = []


def is_on_loop() -> bool:
    """Whether this is the background thread."""
    return threading.current_thread().name == _THREAD_NAME


def _logs_here(record: logging.LogRecord) -> bool:
    """Passes the records of the loop to another thread, and drops them if its handlers are stuck."""
    if process.is_exiting or not is_on_loop():
        return True
    if process.records.qsize() < _RECORDS_MAX:
        process.records.put(record)
    return False


def _write_log(*, waits: bool) -> None:
    with contextlib.suppress(queue.Empty):
        while True:
            record = process.records.get(waits)
            try:
                log.handle(record)
            except Exception:
                traceback.print_exc()


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    # asyncio ends the loop if a task raises one of these, as a caller's iterator can. The task keeps it.
    while True:
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()


def as_exception(error: BaseException) -> Exception:
    """A failure of a callback that a future can carry. `SystemExit` would end the waiting task instead."""
    if isinstance(error, Exception) and not isinstance(error, StopIteration | StopAsyncIteration):
        return error
    wrapped = RuntimeError(f"the callback raised {error!r}")
    wrapped.__cause__ = error
    return wrapped


def as_error(error: Exception) -> QuorateError:
    """A failure of a background task, which reports it and tries again. An unexpected one is logged."""
    if isinstance(error, QuorateError):
        return error
    log.error("background task failed", exc_info=error)
    wrapped = QuorateError(f"a background task failed: {error!r}")
    wrapped.__cause__ = error
    return wrapped


def finished[T](result: T) -> T:
    """The result of a callback. Raises `TypeError` if its body has not run."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the callback returned a coroutine, which is not awaited here; use a plain function")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the callback is a generator, so its body has not run")
    return result


def _block[T](loop: asyncio.AbstractEventLoop, start: Callable[[], Work[T]]) -> T:
    done: queue.SimpleQueue[asyncio.Task[T]] = queue.SimpleQueue()
    tasks: list[asyncio.Task[T]] = []

    def begin() -> None:
        tasks.append(spawn(start()))
        tasks[0].add_done_callback(done.put)

    try:
        loop.call_soon_threadsafe(begin)
        task = done.get()
    except BaseException:
        loop.call_soon_threadsafe(lambda: tasks and tasks[0].cancel())
        raise
    return task.result()


def spawn[T](work: Work[T]) -> asyncio.Task[T]:
    """Starts a task that continues even if no caller waits for it."""
    task = asyncio.create_task(work)
    process.tasks.add(task)
    task.add_done_callback(process.tasks.discard)
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
    return task


def resolver[T](future: asyncio.Future[T]) -> Callable[[Callable[[], T]], None]:
    """A function with which another thread completes the future with the result of a computation."""

    def complete(setter: Callable[[Any], None], value: object) -> None:
        if not future.done():
            setter(value)

    def resolve(compute: Callable[[], T]) -> None:
        try:
            future.get_loop().call_soon_threadsafe(complete, future.set_result, compute())
        except BaseException as error:
            future.get_loop().call_soon_threadsafe(complete, future.set_exception, as_exception(error))

    return resolve


async def in_thread[T](compute: Callable[[], T]) -> T:
    """Runs blocking code. `asyncio.to_thread` would fail once the main thread has returned."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    threading.Thread(target=resolver(future), args=(compute,), name="quorate-work", daemon=True).start()
    return await future


class Runner:
    """Runs the coroutines of one client, and ends them when it is closed."""

    def __init__(self, disconnect: Callable[[], None]) -> None:
        self.is_closed = False
        # What to release before the connections are closed.
        self.cleanups: set[Callable[[], Work[None]]] = set()
        self._disconnect = disconnect
        self._tasks: set[asyncio.Task[Any]] = set()
        self._finishing: set[asyncio.Task[Any]] = set()
        self._closing: asyncio.Task[None] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def _started(self) -> asyncio.AbstractEventLoop:
        if process.is_unsafe_fork:
            raise RuntimeError(
                "gRPC does not work in a process that was forked while a client was connected; make the "
                "first call after the fork, or use multiprocessing's start method 'spawn' or 'forkserver'"
            )
        with process.mutex:
            if process.loop is None:
                loop = asyncio.SelectorEventLoop()
                threading.Thread(target=_run_loop, args=(loop,), name=_THREAD_NAME, daemon=True).start()
                process.loop = loop
                threading.Thread(target=lambda: _write_log(waits=True), name="quorate-log", daemon=True).start()
            if not self.is_closed:
                process.runners.add(self)
            self._loop = process.loop
            return process.loop

    async def _run[T](self, start: Callable[[], Work[T]], closes: bool) -> T:
        if closes:
            return await asyncio.shield(self.finish(start()))
        if self.is_closed:
            raise ClientClosed("the client is closed")
        task = asyncio.current_task()
        assert task
        self._adopt(task, self._tasks)
        try:
            return await start()
        except asyncio.CancelledError:
            if self.is_closed:
                raise ClientClosed("the client was closed") from None
            raise

    def block[T](self, start: Callable[[], Work[T]], *, closes: bool = False) -> T:
        """Waits in the caller's thread. Ctrl-C cancels the work, unless it `closes` something."""
        if is_on_loop():
            raise RuntimeError("a finalizer on the client's own thread cannot wait for a call")
        return _block(self._started(), lambda: self._run(start, closes))

    async def wait[T](self, start: Callable[[], Work[T]], *, closes: bool = False) -> T:
        """Waits in the caller's event loop. Cancelling cancels the work, unless it `closes` something."""
        loop = self._started()
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._run_in_turn(start, closes), loop))

    async def _run_in_turn[T](self, start: Callable[[], Work[T]], closes: bool) -> T:
        """Each round of the loop starts only a few calls of a burst, so that renewals get their turn."""
        if not closes:
            async with process.starts:
                await asyncio.sleep(0)
        return await self._run(start, closes)

    def soon(self, action: Callable[[], object]) -> None:
        """Runs a function on the loop. It takes no lock, so finalizers and signal handlers may call it."""
        if self._loop is not None and self._loop is process.loop:
            self._loop.call_soon_threadsafe(action)

    def background[T](self, work: Work[T]) -> asyncio.Task[T]:
        """Starts a task that is cancelled when the client is closed."""
        return self._adopt(spawn(work), self._tasks)

    def finish[T](self, work: Work[T]) -> asyncio.Task[T]:
        """Starts a task for which closing the client waits."""
        return self._adopt(spawn(work), self._finishing)

    @staticmethod
    def _adopt[T](task: asyncio.Task[T], tasks: set[asyncio.Task[Any]]) -> asyncio.Task[T]:
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task

    @property
    def stopped(self) -> QuorateError | None:
        """Why its background tasks no longer run."""
        if self._loop is not None and self._loop is not process.loop:
            return ClientClosed(
                "the client was connected before a fork, and does not run in this process; connect it after the fork"
            )
        return ClientClosed("the client was closed") if self.is_closed else None

    def allows_direct_call(self) -> bool:
        """Whether this thread may call gRPC itself.

        A signal handler can interrupt the main thread while it holds a mutex of all gRPC calls. If the handler
        then released a lock, it would wait forever.
        """
        is_at_risk = self.cleanups and threading.current_thread() is threading.main_thread()
        return not (is_at_risk or self.stopped or process.is_exiting)

    @property
    def is_connected(self) -> bool:
        """Whether this process, and not its parent, has something to close."""
        return self in process.runners

    def close(self) -> concurrent.futures.Future[None]:
        self.is_closed = True
        if not self.is_connected or self._loop is None:
            done: concurrent.futures.Future[None] = concurrent.futures.Future()
            done.set_result(None)
            return done
        return asyncio.run_coroutine_threadsafe(self._close_once(), self._loop)

    def close_and_wait(self) -> None:
        self.is_closed = True
        if self.is_connected and self._loop is not None:
            _block(self._loop, self._close_once)

    async def _close_once(self) -> None:
        self._closing = self._closing or spawn(self._close())
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        for cleanup in list(self.cleanups):
            self.finish(cleanup())
        for task in self._tasks:
            task.cancel()
        while self._tasks or self._finishing:
            await asyncio.wait(self._tasks | self._finishing)
        self._disconnect()
        process.runners.discard(self)


def _at_exit() -> None:
    process.is_exiting = True
    with contextlib.suppress(KeyboardInterrupt):
        _write_log(waits=False)
        concurrent.futures.wait([runner.close() for runner in list(process.runners)], _EXIT_SECONDS)


def _after_fork() -> None:
    is_unsafe = process.is_unsafe_fork or bool(process.runners)
    _inherited.append((dict(vars(process)), list(process.runners)))
    vars(process).update(vars(_Process()), is_unsafe_fork=is_unsafe)


log.addFilter(_logs_here)
atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
