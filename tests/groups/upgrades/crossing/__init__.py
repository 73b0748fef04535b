"""Every edit of a type, crossed with every role that the type can have. `crossing` has the theory."""
