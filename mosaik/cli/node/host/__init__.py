"""``mosaik node -- COMMAND``: a member and the application, as the children of one process.

`supervisor` is that process, and explains the design. `children` has its handles, and `protocol` what it
says to a member. `member` runs in the member's process, with `check`.
"""
