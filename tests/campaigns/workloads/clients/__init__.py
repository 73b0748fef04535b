"""Calls, locks and watches of `Client`, while its members fail."""
