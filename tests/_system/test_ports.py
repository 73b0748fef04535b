"""The search for free ports."""

import subprocess
import sys

import pytest

from mosaik.testing import free_ports


def test_free_ports_are_distinct_and_not_ephemeral() -> None:
    ports = free_ports(20)
    assert len(set(ports)) == 20
    assert all(port < 32_768 for port in ports)


@pytest.mark.slow
def test_free_ports_of_two_processes_never_coincide() -> None:
    own = set(free_ports(150))
    program = "from mosaik._system.ports import free_ports; print(*free_ports(150))"
    other = subprocess.check_output([sys.executable, "-c", program])
    assert own.isdisjoint(map(int, other.split()))
