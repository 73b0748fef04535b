"""The benchmarks of `mosaik.Client`: startup, lock handoffs, and many clients at once."""
