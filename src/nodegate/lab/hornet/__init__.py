"""A simulated HORNET node: the REST API of Stardust, and the API for peers."""
