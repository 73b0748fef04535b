"""From command entries to their results.

`base` decides with the session table which commands count. `replay` runs those on a `StateMachine`, and
`effects` applies what the leader of a `Machine` has logged for them. `columns` is their input.
"""
