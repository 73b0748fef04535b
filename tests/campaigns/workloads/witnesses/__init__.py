"""Workers read with witnesses while their hosts fail, move and are replaced.

The history must be linearizable, and a tenth of the reads must have been witnessed.
"""
