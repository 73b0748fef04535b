"""The simulated environment: virtual time, event loops, the network, disks and processes."""

__all__: list[str] = []
