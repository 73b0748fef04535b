"""The state of one replica: data, and the methods that keep it consistent.

`core.Core` holds the state that all roles share, and one *part* for each role and concern. A part is a
dataclass with the state of that role or concern. The parts are defined in `roles`, `requests`, `membership`
and `faults`. Any module may read a part, but only its owner changes it. Each part's docstring names the
owner, and ``tests/consensus/test_ownership.py`` enforces it.
"""
