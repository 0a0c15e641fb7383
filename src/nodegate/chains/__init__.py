"""One folder for each kind of node, with all that is particular to it. docs/architecture.md lists the files."""
