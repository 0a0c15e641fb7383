"""A body that the relay makes from another one while it is read."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from nodegate.relay.http.messages import Content


class Produced(Content):
    """The bytes of `chunks`, which may raise ConnectionError. `close` releases their sources."""

    __slots__ = ("_close", "_source")

    def __init__(self, chunks: AsyncIterator[bytes], close: Callable[[], None]) -> None:
        super().__init__()
        self._source = chunks
        self._close = close

    def abandon(self) -> None:
        self._close()

    async def _wait(self) -> None:
        while not self._chunks and not self._is_complete:
            if self._error:
                raise ConnectionResetError(self._error)
            try:
                if chunk := await anext(self._source):
                    self.feed(chunk)
            except StopAsyncIteration:
                self.finish()
                self._close()
            except OSError as error:
                self.fail(str(error) or "the body is cut off")
