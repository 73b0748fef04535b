"""`make mutate`: change the consensus core in one place at a time, and list what no check notices.

The planted bugs show that each test can fail. This tool asks the opposite question: which code can
break without any test failing? `design/testing.md` says how to settle a survivor.

Tests of planted bugs are not among the checks, because they can fail for any change of the source text.
Assertions, definitions of names and a function's final `return` are not deleted. The last two nearly always
crash, and would flatter the tests.

The tool works on a copy of the tree, on one core. It first records which tests reach each line. For each
change it then runs only those tests, the cheapest first.

The tool is our own, because neither mutmut 3.10 nor cosmic-ray 8.9 deletes statements. mutmut also skips
properties. cosmic-ray edits the source files in place, and starts the whole test command for each change.
"""
