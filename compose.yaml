# A gateway that finds its nodes by label: `docker compose up`, then http://127.0.0.1:14267 for clients. The two nodes are
# simulated ones; remove them when a container of yours has the label `nodegate.kind`, and a network in common with `gateway`.
# examples/compose has Ethereum and IOTA.
services:
  gateway:
    build: .
    image: nodegate
    command: [up, "--listen=*:14267", "--admin=*:9780", --ipv6-fallback, "--source=docker://docker:2375"]
    ports:
      - 14267:14267
      - 127.0.0.1:9780:9780 # the dashboard, for this machine only
    networks: [default, docker]
    volumes:
      - state:/var/lib/nodegate
    read_only: true
    tmpfs: /tmp
    restart: unless-stopped
    stop_grace_period: 40s

  docker: # A read-only proxy for service discovery, because access to Docker's socket is equivalent to root.
    image: tecnativa/docker-socket-proxy
    environment:
      CONTAINERS: 1
    networks: [docker]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
    restart: unless-stopped

  node-1:
    image: nodegate
    command: [lab, nodes, --count=1, --base-port=15265]
    network_mode: service:gateway # simulated nodes listen on localhost only
    labels:
      nodegate.kind: iri
      nodegate.port: 15265

  node-2:
    image: nodegate
    command: [lab, nodes, --count=1, --base-port=15266]
    network_mode: service:gateway
    labels:
      nodegate.kind: iri
      nodegate.port: 15266

networks:
  docker:
    internal: true

volumes:
  state:
