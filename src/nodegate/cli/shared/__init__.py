"""Code shared by commands: options, the admin API client, and output."""
