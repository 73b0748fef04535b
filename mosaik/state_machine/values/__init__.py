"""Save, restore and copy Python values exactly: the state and the results of state machines.

Commands are encoded by their declared types, which may convert them. State is different: a command must find
exactly what the one before it left. This package therefore follows the values themselves, and runs no
constructor or validator of the application.

An *atom* is a value that MessagePack holds as it is, such as a number or a text. Any other value has a
`Shape`, which splits it into *parts*. It is saved as *tokens*: a *header* that names its class, and then its
parts. Start with `shapes`, `classes` and `stream`.
"""
