"""`make mutate`: change the consensus core in one place at a time, and list what no check notices.

The planted bugs show that each test can fail. This tool asks the opposite question: which code can
break without any test failing? `design/testing.md` says how to settle a survivor.
"""
