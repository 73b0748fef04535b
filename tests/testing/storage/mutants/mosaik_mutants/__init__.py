"""A correct journal backend, and mutants of it that each violate a conformance rule."""
