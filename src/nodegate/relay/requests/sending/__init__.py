"""Sends requests to the nodes through HAProxy, on behalf of a client. Start at `sender`, then read `executor`."""
