"""The gateway's web interfaces: the admin API, the dashboard, and the portal for node owners."""
