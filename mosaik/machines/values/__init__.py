"""Save, restore and copy Python values exactly: the state and the results of state machines.

Commands are encoded by their declared types, which may convert them. That is harmless, because every
replica decodes the same bytes. State is different: one replica keeps its objects while another
restores them, so nothing that a command can observe may change. This package therefore follows the
values themselves, and runs no constructor or validator of the application.
"""
