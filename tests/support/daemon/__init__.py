"""The daemon's processes, and stand-ins for its parts."""
