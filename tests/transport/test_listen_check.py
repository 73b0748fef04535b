"""Which listen addresses count as unreachable for the peers."""

import socket
from unittest import mock

import pytest

from mosaik.transport.address import HostPort
from mosaik.transport.listen_check import ListenCheck


def problem(host: str, bound: str, peers: list[list[str]], *, v6_only: bool = False) -> str:
    """Return the problem of a socket that is only described, because not every system has IPv6."""
    listening = mock.Mock(socket.socket)
    listening.getsockname.return_value = (bound, 4433)
    listening.getsockopt.return_value = v6_only
    check = ListenCheck(listening, host)
    for number, hosts in enumerate(peers):
        check.record(HostPort(f"peer{number}", 4433), hosts)
    return check.problem


@pytest.mark.parametrize(
    ("host", "bound", "peers", "text"),
    [
        ("app1", "127.0.1.1", [["10.0.0.2"]], "127.0.1.1:4433, because app1 resolves to it"),
        ("app1", "127.0.1.1", [], "loopback"),
        ("127.0.0.1", "127.0.0.1", [["127.0.0.1"], ["10.0.0.2"]], '"0.0.0.0:4433"'),
        ("127.0.0.1", "127.0.0.1", [["fd00::2"]], '"[::]:4433"'),
        ("0.0.0.0", "0.0.0.0", [["fd00::2"], ["fd00::3"]], "only on IPv4"),
        ("fd00::1", "fd00::1", [["10.0.0.2"]], "only on IPv6"),
    ],
)
def test_listen_check_names_an_address_that_peers_cannot_reach(
    host: str, bound: str, peers: list[list[str]], text: str
) -> None:
    assert text in problem(host, bound, peers)


@pytest.mark.parametrize(
    ("host", "bound", "peers"),
    [
        ("127.0.0.1", "127.0.0.1", []),
        ("localhost", "127.0.0.1", []),
        ("127.0.0.1", "127.0.0.1", [["127.0.0.1"], ["::1", "127.0.0.1"], ["0.0.0.0"]]),
        ("app1", "127.0.1.1", [["127.0.1.1"]]),
        ("0.0.0.0", "0.0.0.0", [["fd00::2", "10.0.0.2"]]),
        ("::", "::", [["10.0.0.2"]]),
    ],
)
def test_listen_check_accepts_an_address_that_peers_can_reach(
    host: str, bound: str, peers: list[list[str]]
) -> None:
    assert problem(host, bound, peers) == ""


def test_listen_check_names_an_ipv6_wildcard_that_accepts_no_ipv4() -> None:
    assert "only on IPv6" in problem("::", "::", [["10.0.0.2"]], v6_only=True)
