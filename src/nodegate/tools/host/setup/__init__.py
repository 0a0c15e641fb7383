"""What `nodegate setup` adds to `init`, `install`, `provision`, `certificate` and `join`, which do its work."""
