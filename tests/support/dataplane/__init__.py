"""HAProxy, the guard and the relay without a daemon."""
