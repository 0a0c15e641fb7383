# Geth with its beacon node, both behind a gateway: docker compose --file examples/compose/ethereum.yaml up
# Additional nodes need only the labels.
name: ethereum
services:
  gateway:
    extends: {file: ../../compose.yaml, service: gateway}
  docker:
    extends: {file: ../../compose.yaml, service: docker}

  geth:
    image: ethereum/client-go:stable
    command: [--mainnet, --datadir=/data, --http, --http.addr=0.0.0.0, --authrpc.addr=0.0.0.0, --authrpc.vhosts=geth]
    labels:
      nodegate.kind: evm
    ports: ["30303:30303", "30303:30303/udp"]
    volumes: ["geth:/data"]
    restart: unless-stopped
    stop_grace_period: 5m

  lighthouse:
    image: sigp/lighthouse
    command:
      - lighthouse
      - beacon_node
      - --network=mainnet
      - --datadir=/data
      - --http
      - --http-address=0.0.0.0
      - --execution-endpoint=http://geth:8551
      - --execution-jwt=/geth/geth/jwtsecret
      - --checkpoint-sync-url=https://mainnet.checkpoint.sigp.io
    labels:
      nodegate.kind: beacon
      nodegate.pool: beacon # clients reach it at http://127.0.0.1:14267/beacon/
      nodegate.port: 5052
    ports: ["9000:9000", "9000:9000/udp"]
    volumes: ["lighthouse:/data", "geth:/geth:ro"]
    depends_on: [geth]
    restart: unless-stopped # fails until geth has written the shared JWT secret
    stop_grace_period: 3m

networks:
  docker:
    internal: true

volumes:
  state:
  geth:
  lighthouse:
