# The simulated nodes' chain, for NODECORE_EXTRA_CHAINS_PATH.
chain-settings:
  default:
    expected-block-time: 1s
    lags: {lagging: 2, syncing: 10}
  protocols:
    - type: eth
      settings: {method-spec: eth}
      chains:
        - {id: Simulated, short-names: [simulated], chain-id: "0x539", grpcId: 60001}
