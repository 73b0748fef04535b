"""The messages between a `mosaik.Client` and a member.

`wire` defines them, and `lanes` gives them two priorities. `query_codec` encodes queries, and `outcome_codec`
results and errors.
"""
