"""Every edit of a type, crossed with every role that the type can have. `crossing` has the theory.

An edit that is safe for a stored class can change the same class in a result or a key. So a type has each
role alone, and several at once. Roles that stay within one member run in a `MachineHarness`, and the others
in a simulated group. A reader may get `Unknown` for what its code lacks.

Every change passes a third of the edits, and a release all of them. The test has no faults, and no call in
flight while a release is recorded. `tests.groups.upgrades.chains` has the faults.
"""
