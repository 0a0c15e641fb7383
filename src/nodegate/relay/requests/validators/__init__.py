"""Handlers for beacon validators' registrations and block requests. Start at `handler`.

The policy marks these methods with `registrations = true`."""
