"""The version of mosaik, in a module that every layer may import."""

__version__ = "0.18.0"
