"""Configuration documents, and a typed value that follows one."""

import asyncio
import contextlib
import dataclasses
import hashlib
import json
import os
import sys
import tempfile
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from . import pb
from ._core import Core
from ._decode import convert, parse
from ._flavor import Flavor, Handle, Scope, Stream, direct, operation
from ._runner import as_error, as_exception, finished, in_thread, log
from ._settings import File
from ._status import Code, is_transient
from ._values import as_uuid
from .errors import ConfigNotFound, InvalidConfig, QuorateError, Unavailable

Format = Literal["json", "toml", "yaml", "text"]

_PAUSE_SECONDS = 1


@dataclass(frozen=True)
class Document:
    """A version of a document; versions count from 1."""

    name: str
    version: int
    format: Format
    content: str = dataclasses.field(repr=False)

    def parse(self) -> Any:
        """The content as dicts, lists and scalars. YAML needs the package `ruamel.yaml`."""
        return parse(self.content, self.format)


def _document(document: pb.config.Document) -> Document:
    format: Any = pb.config.Format.Name(document.format).removeprefix("FORMAT_").lower()
    return Document(document.name, document.version, format, document.content)


async def _versions(core: Core, name: str) -> AsyncGenerator[list[Document | None]]:
    """The current version, then each change. It yields an empty list if a reconnection shows none."""
    last: list[Document | None] = []
    current, is_complete = None, False
    async with core.stream(pb.config.WatchRequest(name=name), pb.config.WatchResponse, has_snapshot=True) as responses:
        async for response, is_first in responses:
            if is_first:
                current, is_complete = None, False
            changes = [None if event.deleted else _document(event.document) for event in response.events]
            current = changes[-1] if changes else current
            # Until the node has caught up, it may report older versions than the reader has.
            if not is_complete:
                if not response.caught_up:
                    continue
                is_complete, changes = True, [] if last == [current] else [current]
            last = [current]
            yield changes


class Configs[F: Flavor](Handle[F]):
    """`client.configs`: the documents themselves. `Client.config` follows one as a typed value."""

    @direct
    async def publish(
        self,
        name: str,
        content: str | Mapping[str, Any],
        *,
        format: Format = "json",
        schema: str | Mapping[str, Any] | None = None,
        expected_version: int | None = None,
        author: str = "",
        comment: str = "",
        request_id: str | None = None,
    ) -> int:
        """Stores a text of at most 512 KiB, or a mapping as JSON, and returns the document's version.

        `schema` is a JSON Schema for this and later versions; an empty text removes it. Raises
        `InvalidConfig`, or `WrongConfigVersion` unless the document is at `expected_version` (0: absent).
        """
        if not isinstance(content, str) and format != "json":
            raise ValueError(f"a document in the format {format} must be given as text")
        request = pb.config.PublishRequest(
            name=name,
            format=pb.config.Format.Value(f"FORMAT_{format.upper()}"),
            content=content if isinstance(content, str) else json.dumps(dict(content), indent=2),
            schema=schema if schema is None or isinstance(schema, str) else json.dumps(dict(schema)),
            expected_version=expected_version,
            author=author,
            comment=comment,
            request_id=as_uuid(request_id),
        )
        return (await self._core.call(request, pb.config.PublishResponse)).version

    @direct
    async def get(self, name: str, *, version: int = 0) -> Document:
        """The newest version, or one of the last 100. Raises `ConfigNotFound`."""
        request = pb.config.GetRequest(name=name, version=version)
        return _document((await self._core.call(request, pb.config.GetResponse)).document)

    @direct
    async def rollback(
        self, name: str, version: int, *, author: str = "", comment: str = "", request_id: str | None = None
    ) -> int:
        """Publishes the content of an earlier version again, and returns the new version."""
        request = pb.config.RollbackRequest(
            name=name, version=version, author=author, comment=comment, request_id=as_uuid(request_id)
        )
        return (await self._core.call(request, pb.config.RollbackResponse)).version

    @direct
    async def delete(self, name: str, *, request_id: str | None = None) -> None:
        """Deletes a document with its history. Raises `ConfigNotFound`."""
        await self._core.call(
            pb.config.DeleteRequest(name=name, request_id=as_uuid(request_id)), pb.config.DeleteResponse
        )

    @operation
    async def watch(self, name: str) -> Stream[F, Document | None]:
        """The current version, then each new one; None while the document does not exist.

        After an interruption it continues with the newest version, and never repeats one.
        """
        return await Stream(self, _versions(self._core, name))._opened()


class Config[F: Flavor, T](Scope[F]):
    """A value that follows a document. See `Client.config`.

    `uses_local_copy` is true until the cluster has delivered a valid version.
    """

    def __init__(
        self,
        parent: Handle[F],
        name: str,
        into: type[T],
        *,
        optional: bool,
        validate: Callable[[T], object] | None,
        local_copy: File | None,
    ) -> None:
        super().__init__(parent)
        self.name = name
        self._error: QuorateError | None = None
        self.uses_local_copy = False
        self._into = into
        self._optional = optional
        self._validate = validate
        self._copy = Path(local_copy).absolute() if local_copy else None
        self._current: tuple[T, Document | None] | None = None
        self._changed = asyncio.Event()
        self._following: asyncio.Task[None] | None = None
        self._saving: asyncio.Task[None] | None = None
        self._is_closed = False

    @property
    def value(self) -> T:
        """The newest valid value. Read it once for each request, so that all fields are of one version.

        Raises `ClientClosed` once nothing follows the document: after a fork, or after the client was closed.
        """
        if (stopped := self._core.runner.stopped) and not self._is_closed:
            raise stopped
        return self._loaded()[0]

    @property
    def error(self) -> QuorateError | None:
        """Why the newest document was rejected, cannot be read, or is no longer followed."""
        return self._error if self._is_closed else self._core.runner.stopped or self._error

    @property
    def version(self) -> int:
        """The version of the document behind `value`; 0 if there is none."""
        document = self._loaded()[1]
        return document.version if document else 0

    def _loaded(self) -> tuple[T, Document | None]:
        if self._current is None:
            raise RuntimeError(f"config {self.name!r} is not loaded; use it in a `with` block, or call start")
        return self._current

    @operation
    async def changes(self) -> Stream[F, T]:
        """The current value, then each new one, until the config is closed. A slow reader gets the newest."""

        async def batches() -> AsyncGenerator[list[T]]:
            while not self._is_closed:
                changed = self._changed
                yield [self.value]
                await changed.wait()

        return await Stream(self, batches())._opened()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _decode(self, document: Document | None) -> T:
        if document is None and not self._optional:
            message = f"document {self.name!r} does not exist; publish it, or pass optional=True"
            raise ConfigNotFound(message, code=Code.NOT_FOUND, reason="CONFIG_NOT_FOUND")
        try:
            parsed = document.parse() if document else None
            value: T = convert(("" if self._into is str else {}) if parsed is None else parsed, self._into)
            if self._validate and finished(self._validate(value)) is False:
                raise ValueError("validate has returned False")
        except BaseException as error:
            version = f"version {document.version} of document" if document else "the default of"
            message = f"{version} {self.name!r} is invalid: {as_exception(error)}"
            raise InvalidConfig(message, code=Code.INVALID_ARGUMENT, reason="INVALID_CONFIG") from error
        return value

    async def _accept(self, document: Document | None) -> None:
        # The dataclass and the rules are the user's code, which must not delay renewals.
        try:
            value = await in_thread(lambda: self._decode(document))
        except QuorateError:
            if document is None:
                self._save_soon(None)
            raise
        is_new = self._current is None or self._current[1] != document
        self._current, self._error, self.uses_local_copy = (value, document), None, False
        self._save_soon(document)
        if is_new:
            self._notify()

    async def _open(self) -> None:
        try:
            async with aclosing(_versions(self._core, self.name)) as versions:
                try:
                    [document] = await asyncio.wait_for(anext(versions), self._core.timeout * 1.1)
                except TimeoutError:
                    message = f"no node has delivered document {self.name!r} within {self._core.timeout:g} s"
                    raise Unavailable(message, code=Code.DEADLINE_EXCEEDED) from None
            await self._accept(document)
        except QuorateError as error:
            if not self._copy or not is_transient(error):
                raise
            try:
                self._current = await in_thread(self._load)
            except (OSError, ValueError, TypeError, KeyError, RecursionError, QuorateError) as unusable:
                message = f"{error}; and the local copy {self._copy} cannot be used: {unusable}"
                raise Unavailable(message, code=error.code, reason=error.reason) from unusable
            self._error, self.uses_local_copy = error, True
            log.warning("starting from the local copy document=%s error=%s", self.name, error)
        self._following = self._core.runner.background(self._follow())

    async def _follow(self) -> None:
        while True:
            try:
                async with aclosing(_versions(self._core, self.name)) as versions:
                    async for documents in versions:
                        for document in documents:
                            try:
                                if self._error or document != self._loaded()[1]:
                                    await self._accept(document)
                            except QuorateError as error:
                                self._reject(error)
            except Exception as error:
                self._reject(as_error(error))
            await asyncio.sleep(_PAUSE_SECONDS)

    def _reject(self, error: QuorateError) -> None:
        if self._error is None or type(self._error) is not type(error) or isinstance(error, InvalidConfig):
            log.warning("keeping the last valid configuration document=%s error=%s", self.name, error)
        self._error = error

    async def _close(self) -> None:
        self._is_closed = True
        self._notify()
        if self._following:
            self._following.cancel()
        if self._saving:
            await asyncio.wait([self._saving])

    def _load(self) -> tuple[T, Document | None]:
        assert self._copy
        saved = json.loads(self._copy.read_bytes())
        if saved["sha256"] != _checksum(saved["documents"]):
            raise ValueError("its checksum does not match, so it was changed or damaged")
        document = convert(saved["documents"][self.name], Document | None)
        return self._decode(document), document

    def _save_soon(self, document: Document | None) -> None:
        async def save(earlier: asyncio.Task[None] | None, file: Path) -> None:
            if earlier:
                await asyncio.wait([earlier])
            documents = {self.name: document and dataclasses.asdict(document)}
            text = json.dumps({"documents": documents, "sha256": _checksum(documents)})
            has_failed = False
            while self._saving is asyncio.current_task():
                try:
                    return await in_thread(lambda: _replace(file, text))
                except Exception as error:
                    if not has_failed:
                        log.warning("cannot write the local copy file=%s error=%s", file, error)
                    has_failed = True
                if self._is_closed or self._core.runner.is_closed:
                    return None
                await asyncio.sleep(_PAUSE_SECONDS)
            return None

        if self._copy:
            self._saving = self._core.runner.finish(save(self._saving, self._copy))


def _checksum(documents: object) -> str:
    return hashlib.sha256(json.dumps(documents, sort_keys=True).encode()).hexdigest()


def _sync(descriptor: int) -> None:
    """On macOS, `fsync` leaves the data in the drive's cache. Some file systems there offer nothing better."""
    if sys.platform == "darwin":
        import fcntl

        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
    os.fsync(descriptor)  # noqa: TID251


def _replace(file: Path, text: str) -> None:
    """Replaces a file atomically and durably. Only its owner can read it."""
    file.parent.mkdir(parents=True, exist_ok=True)
    descriptor, temporary = tempfile.mkstemp(dir=file.parent, prefix=f".{file.name}.")
    try:
        with open(descriptor, "w") as new:
            new.write(text)
            new.flush()
            _sync(descriptor)
        os.replace(temporary, file)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
    if os.name == "posix":
        folder = os.open(file.parent, os.O_RDONLY)
        try:
            _sync(folder)
        finally:
            os.close(folder)
