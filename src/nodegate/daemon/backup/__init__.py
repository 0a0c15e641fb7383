"""Creates and restores backups of the state directory. A restore keeps the revocations and bans made since the
backup."""
