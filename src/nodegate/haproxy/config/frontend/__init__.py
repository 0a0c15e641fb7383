"""The listeners, and the rules that a request passes before it gets a backend."""
