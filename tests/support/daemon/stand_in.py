"""A stand-in for the executable `nodegate`, for commands that another program starts. It has the fork server run the command.

Its first argument is the server's path. It imports nothing of the tests, which would take as long as most commands.
"""

import json
import os
import signal
import socket
import sys

server, *arguments = sys.argv[1:]
request = {"arguments": arguments, "environ": dict(os.environ), "folder": os.getcwd()}
reports, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
with theirs, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as requests:
    requests.connect(server)
    network = os.open("/proc/self/ns/net", os.O_RDONLY)
    socket.send_fds(requests, [json.dumps(request).encode()], [theirs.fileno(), network, 1, 2, 0])
pid = int(reports.recv(32))
for number in (signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda number, _: os.kill(pid, number))
code = int(reports.recv(32))
sys.exit(code if code >= 0 else 128 - code)
