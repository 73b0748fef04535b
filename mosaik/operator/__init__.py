"""The control socket of a running node, through which an operator inspects it or takes a backup.

`server` is the node's side and `client` the operator's. `protocol` defines the messages, and `socket`
creates and authenticates the Unix socket in the data directory.
"""

__all__: list[str] = []
