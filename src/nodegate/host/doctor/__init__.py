"""`nodegate doctor`: gathers facts on a host (read-only), evaluates the rules locally and reports the results."""
