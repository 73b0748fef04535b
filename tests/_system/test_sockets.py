"""Sockets are watched on an event loop without `add_reader`, such as Windows' default one."""

import asyncio
import socket
from unittest.mock import Mock

import pytest

from mosaik._system.sockets import watch_readable
from tests.waiting import until


async def test_polled_socket_is_reported_from_its_first_byte_until_unwatched(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "add_reader", Mock(side_effect=NotImplementedError))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        callback = Mock()
        callback.side_effect = watch_readable(loop, ours, callback)
        await asyncio.sleep(0.05)
        callback.assert_not_called()
        theirs.send(b"1")
        await until(lambda: callback.called)
        await asyncio.sleep(0.05)
        callback.assert_called_once()
