"""The digest of a machine's state."""

from mosaik import Machine


def digest(machine: Machine) -> bytes:
    hasher = machine.state_digest()
    assert hasher is not None
    for chunk in machine.snapshot():
        hasher.update(chunk)
    return hasher.digest()
