"""All metrics and events of nodegate, by name, in one place.

Label cardinality is bounded: operators declare pools and kinds, policies name methods, and all others are fixed sets.
No metric has a node or a client in its labels; the admin API has those figures."""
