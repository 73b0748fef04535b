"""The operator's access to running nodes.

`remote` holds `Operator`, which inspects and administers a group over the network, and `search` finds
the member for a request. The members' side is in `mosaik.groups.clients`.

The other modules are the control socket, through which a local user inspects or backs up one node.
`server` is the node's side and `client` the operator's. `protocol` defines the messages, and `socket`
creates and authenticates the Unix socket in the data directory.
"""
