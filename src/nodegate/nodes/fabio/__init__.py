"""Fabio's tags on Consul services: converts them to routes, and reports what nodegate does not support. Pure.

A bad registration never raises here: it yields an error message that names the service and affects no other tag."""
