"""An HTTP body that the relay generates on demand, by transforming another body."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from nodegate.relay.http.messages import Content


class Produced(Content):
    """An HTTP body whose bytes are pulled from an iterator as they are read.

    - `chunks`: yields the bytes, and may raise ConnectionError.
    - `close`: releases the iterator's resources when the body ends or is abandoned."""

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
