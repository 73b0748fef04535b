"""``mosaik node -- COMMAND``, which runs a member and the application as children of a supervisor process.

The module `supervisor` implements that process, and explains the design. `children` has its handles for the
child processes, and `protocol` has the messages that it exchanges with the member. `member` and `check` run
in the member's process.
"""
