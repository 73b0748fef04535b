"""The members' side of `mosaik.Client`.

`wire` defines the protocol, and `outcomes` the encoding of results and errors. Both sides use them.
`acceptor` authenticates a new link and passes it to the `service` of its group, which keeps one
`connection` per client.
"""

__all__: list[str] = []
