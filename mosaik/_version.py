"""The version of mosaik, in a module that every layer may import."""

__all__ = ["__version__"]

__version__ = "0.1.0"
