"""Checks stored values against a `Schema`. Nothing in this package uses a class of the application.

* `stored` parses a cell, and `misfits` finds the parts of a value that a schema does not allow.
* `difference` finds the values that one schema allows and another does not. `outline` speeds that up.
* `wrong_values` finds the values that their annotation does not allow. `condensed` speeds that up too.
* `search` looks through all rows for one that some code cannot read.
"""
