# nodecore in front of three EVM nodes. It listens on all addresses, so run it in a network namespace.
server:
  port: {port}
  health-port: {spare_port}

cache:
  connectors:
    - {id: memory, driver: memory, memory: {max-items: 100000}}
  policies:
    - {id: finalized, chain: "*", method: "*", connector-id: memory, finalization-type: finalized, ttl: 1h}

upstream-config:
  mode: strict  # its manual's choice for one's own nodes
  failsafe-config:
    retry: {attempts: 3}
    hedge: {delay: 500ms, max: 1}
  chain-defaults:
    simulated:
      options:  # the simulated nodes run no EVM, and have no real client's version
        validate-call-limit: false
        validate-client-version: false
        disable-log-index-validation: true
  upstreams:
    - {id: node1, chain: simulated, connectors: [{type: json-rpc, url: "{node1}"}]}
    - {id: node2, chain: simulated, connectors: [{type: json-rpc, url: "{node2}"}]}
    - {id: node3, chain: simulated, connectors: [{type: json-rpc, url: "{node3}"}]}
