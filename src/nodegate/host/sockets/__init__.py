"""`nodegate sockets`: the kernel's view of a node's API connections, and its process's file descriptors."""
