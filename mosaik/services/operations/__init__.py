"""What an application or an operator asks of a running group, other than commands and queries.

`changes` changes the members, settings and versions. `tasks` and `timers` administer a `Machine`'s tasks and
timers, and `recorded_schema` reads the schema in force.
"""
