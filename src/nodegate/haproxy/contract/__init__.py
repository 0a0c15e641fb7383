"""Everything on which HAProxy, the guard and the relay must agree. Pure.

- `decision`: the guard's decision on a request, and its text format
- `referrals`: the messages in which HAProxy asks the relay for a routing decision
- `attempts`: a request's discarded attempts, and the hints for its next one
- `headers`: the internal headers between HAProxy and the relay
- `variables`: HAProxy's variables, which its rules, Lua and Zig share
- `paths`: the sockets and files
- `map_files`: the format of HAProxy's map files
- `errors`: the gateway's own error responses
- `limits`: sizes, prices and timeouts
"""
