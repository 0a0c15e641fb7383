"""Monitoring: events, alerts, metrics, logs, and the last hour's history."""
