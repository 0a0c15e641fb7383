"""Fact gatherers that run on the audited host: read-only, standard library only, Python 3.9 or newer.

`nodegate.host.doctor.hosts` sends these modules as one script, which leaves no files behind.
"""
