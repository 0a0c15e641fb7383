"""`nodegate uninstall`: takes back what `install` and `setup` have done to this host.

Each module looks at the host, and yields the steps that are still to be taken. So an interrupted run continues with the
same command, and hosts of earlier releases need no record."""
