"""HTTP/1.1 between the relay and HAProxy, on UNIX sockets: a `server` and a `client` with keep-alive connections.

Both are thin layers over httptools, because a general-purpose library costs more than the rest of a cache hit. They
have no TLS, cookies, redirects or content encodings, and every I/O error is an OSError.
"""
