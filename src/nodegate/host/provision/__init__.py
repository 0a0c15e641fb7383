"""`nodegate provision`: turns the hosts of a fleet file into hardened node hosts with an Ansible role.

`document` defines the file's schema, `variables` converts it to role variables, and `run` starts ansible-playbook
and reads its events. The role is in `role/`, where operators can read and reuse it.
"""
