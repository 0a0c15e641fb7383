"""All metrics and events of nodegate, by name, in one place.

Label cardinality is bounded: operators declare pools, kinds and nodes, policies name methods, and only a fixed number
of API keys get a label. No metric has a client's address in its labels; the admin API has those figures."""
