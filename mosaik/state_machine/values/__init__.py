"""Save, restore and copy Python values exactly: the state and the results of state machines.

Commands are encoded by their declared types, which may convert them. State is different: a command must find
exactly what the one before it left. This package therefore follows the values themselves, and runs no
constructor or validator of the application.

Start with `shapes`, which tells atoms from values with parts. `classes` has the `Header` that names a value's
class, and `stream` saves headers and atoms as tokens.
"""
