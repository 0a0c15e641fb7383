"""Packet capture analysis: the requests that reach a node's API, and those that never get a response.

`pcapfile` yields frames, `packets` extracts TCP segments, `streams` reassembles each direction, `http` parses
messages, `exchange` pairs requests with responses, `tally` counts and `report` summarises. tshark takes forty times
as long, and one lost packet breaks its pairing for a whole connection.
"""
