"""The protocol of HAProxy's runtime socket: commands as strings, responses as values. Pure."""
