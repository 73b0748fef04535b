"""The data directory's record of which store holds each log, and the checks that use it.

They keep a node from starting with an empty log because of a wrong URL or an unmounted volume.
"""
