"""Workers read with witnesses while their hosts fail, move and are replaced."""
