"""The parts of a `Machine` that are derived from its class body: calls, state and their types."""
