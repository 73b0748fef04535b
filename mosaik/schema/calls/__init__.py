"""The calls of a `Machine` across changes of its code: their schemas, defaults and payloads."""
