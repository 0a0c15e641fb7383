"""Headers between HAProxy and the programs beside it, which send requests back in a client's name. Only the gateway can
write to the listeners that believe them."""

CLIENT = "x-nodegate-client"
"""The client's address."""

ID = "x-nodegate-id"
"""The id of the request that the call came with."""

ROUTE = "x-nodegate-route"
"""The route that was found for it; its prefix is cut already."""

CONNECTION = "x-nodegate-connection"
"""The WebSocket that the call came through; empty for others."""

WHO = "x-nodegate-who"
"""How the client is counted."""

POOL = "x-nodegate-pool"

NODE = "x-nodegate-node"
"""The node that answered, for those who ask in the gateway's own name."""

TOLD = "x-nodegate-told"
"""The number of the block that subscribers are about to hear of, hashes that came with it, and the `ANSWERED` of the node that has
it."""

SERVER = "x-nodegate-server"
"""The server that HAProxy has chosen."""

ANSWERED = "x-nodegate-answered"
"""The id and the name of the server that answered, for those who ask in the gateway's own name."""

VERDICT = "x-nodegate-verdict"
"""The guard's verdict on a body that HAProxy does not have as a whole, in base64."""

RATED = "x-nodegate-rated"
"""The request has been counted for its method's rates, if this is not empty."""

HEIGHTS = "x-nodegate-heights"
"""How far the pool's nodes are, as the guard knows it."""

DIVIDED = "x-nodegate-divided"
"""Which calls of a batch have answers in the cache, 0 or 1 for each, if the batch is divided for them."""

LOGGED = "x-nodegate-logged"
"""The answer has a line in the access log already."""

WORKER = "x-nodegate-worker"
"""The process id of the HAProxy that carries the request."""

GRPC = "x-nodegate-grpc"
"""Why a gRPC call goes by way of the service (`nodegate.haproxy.config.relay.grpc`)."""

CALL, STREAM = "call", "stream"
"""What `GRPC` says of a call: whether it stays open."""

OLDER = "x-nodegate-older"
"""The call is for the nodes with the longest history: another one did not have what it asks for."""

MOST = "x-nodegate-most"
"""How many subscriptions and filters the client may have."""
