"""The report of a failed crash test.

While a test runs, its cluster, nodes and recorders only append to a `timeline`. After a failure,
`failure` reads the nodes' `logs`, and renders both as `text` and as a `page`. It asks no node and needs
no event loop, so it also works after a timeout, and when every node is dead.
"""
