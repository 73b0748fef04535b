"""The members' side of `mosaik.Client`.

`wire` defines the protocol, and `outcomes` the encoding of results and errors. Both sides use them.
`acceptor` authenticates a new link and passes it to the `service` of its group, which keeps one
`connection` per client.

`mosaik.Operator` passes the same handshake. `operator_wire` defines its requests, `operator_service`
serves them, and `operations` carries them out.
"""
