"""Records changes in the audit log: those of nodes and policies, and those of commands that bypass the daemon."""
