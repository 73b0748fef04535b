"""The calls of a `Machine` across changes of its code: their paths, defaults and payloads."""
