"""Bonds: the authenticated connections between the members of a group.

A bond is a stream of a connection, on which both ends have proved that they know the group key. If the group
requires a `Ticket`, both ends hold a valid one. Each pair of members has one bond per group. In this package,
a node's *entry* is not a log entry but its `PeerEntry`, with its addresses, groups and tickets. Discovery's
`Catalog` holds the entries of all known nodes.

* `mesh` decides which peers to dial and keeps one bond per peer. Start reading there.
* `peering` holds what the groups of a node share, and `connection` is the shared connection to a peer.
* `quiescence` stops the heartbeats of idle groups.
* `dialer` limits concurrent dials, and schedules those to unverified peers.
* `acceptor` routes an incoming link to the mesh of its group.
* `handshake` proves the group key, and `admission` checks tickets.
* `comparison` detects peers whose settings differ from this node's.
* `schemas` detects peers whose commands differ.
* `statuses` asks the peers for their status, for reports.
* `bootstrap_guard` keeps a new node from bootstrapping a second cluster.
* `bond` is an established bond, and `wire` defines the messages.
"""
