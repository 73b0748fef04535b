"""The search for free ports."""

import subprocess
import sys

import pytest

from mosaik._system.ports import unique_port
from mosaik.testing import free_ports


def test_free_ports_are_distinct_and_not_ephemeral() -> None:
    ports = free_ports(20)
    assert len(set(ports)) == 20
    assert all(port < 32_768 for port in ports)


def test_unique_port_is_never_returned_again() -> None:
    ports = {unique_port() for _ in range(201)}  # more than a block
    assert len(ports) == 201
    assert ports.isdisjoint(free_ports(150) + free_ports(150))


@pytest.mark.slow
def test_free_ports_of_two_processes_never_coincide() -> None:
    own = set(free_ports(150))
    program = "from mosaik._system.ports import free_ports; print(*free_ports(150))"
    other = subprocess.check_output([sys.executable, "-c", program])
    assert own.isdisjoint(map(int, other.split()))
