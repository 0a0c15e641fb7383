"""`nodegate uninstall`: reverts what `install` and `setup` have done to this host.

Each module inspects the host, and yields the steps that remain. Repeating the command therefore resumes an interrupted
run, and hosts set up by earlier releases need no record."""
