"""The members' side of `mosaik.Client` and `mosaik.Operator`.

`acceptor` authenticates each new connection (a *link*). It passes a client to the `service` of its group,
which keeps one `connection` per client. `wire` defines that protocol, and `outcome_codec` the encoding of
results and errors.

An *operator* is a client for administration, such as the command line. An operator's link carries one of the
`operations`, as `operator_protocol` describes. Both ends import those two. `operator_service` answers the
request, and `handlers` carries it out.
"""
