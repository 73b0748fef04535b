"""What an application or an operator asks of a running group, other than commands and queries.

`changes` has those of members, settings and versions. `tasks` and `timers` administer those of a `Machine`,
and `recorded_schema` reads the schema in force.
"""
