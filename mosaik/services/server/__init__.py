"""The members' side of `mosaik.Client` and `mosaik.Operator`. Their messages are in `mosaik.protocol`.

`acceptor` authenticates each new `Link`. It passes a client to the `service` of its group, which keeps one
`connection` per client, with its parts in `calls`. `operator_service` answers an operator's request, and
`handlers` carries it out.
"""
