"""Fault injection: random faults, scripted multi-step faults, and the operator who handles them."""

__all__: list[str] = []
