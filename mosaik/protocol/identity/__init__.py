"""What identifies a group and gives access to it: its key, its parameters and its clients' credentials.

`config` derives the group id from the `key` and the consensus parameters. A `credential` lets a client call
the group without the key. `key_uses` lists which groups of a node accept which key.
"""
