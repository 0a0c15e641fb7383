"""One folder for each kind of node, with all that is particular to it. docs/developers/recipes.md lists the files."""
