"""Runs commands of one OpenStack tool one after the other, and loads its modules once: they take longer than most commands.

usage: manage.py TOOL COMMANDS, in the folder with its configuration. COMMANDS are lists of arguments, as JSON. Runs in the
servers' own environment, not in nodegate's.
"""

import json
import os
import sys
from importlib.metadata import entry_points

tool = sys.argv[1]
commands = json.loads(sys.argv[2])
(program,) = entry_points(group="console_scripts", name=tool)
main = program.load()
for command in commands:
    child = os.fork()
    if child == 0:
        sys.argv = [tool, *command]
        sys.exit(main())
    if status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
        sys.exit(f"{tool} {command} ended with {status}")
