"""The requests of an administrative client (`Operator`), such as the command line.

An operator's link carries one of the `operations`, as `operator_protocol` describes. `Group` and `Operator`
share the handles `tasks` and `timers`, and the wait for a purge in `purge_waiting`.
"""
