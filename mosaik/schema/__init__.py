"""Compares the schemas of two releases of an application, and adapts calls between them."""
