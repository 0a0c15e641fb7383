"""The requests of methods with `registrations = true`. Start at `handler`."""
