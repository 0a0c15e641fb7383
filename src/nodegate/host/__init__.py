"""The public name of `nodegate.tools.host`: users locate the Ansible role through `nodegate.host.provision`."""

from nodegate.tools import host

__path__ = host.__path__
