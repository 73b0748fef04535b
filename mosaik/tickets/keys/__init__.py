"""Keys that sign and verify tickets. Import them from `mosaik.tickets`.

`base` defines the interface, and `algorithms` defines one thin class per algorithm.
`cryptography` reads and writes PEM and SEC 1.
"""
