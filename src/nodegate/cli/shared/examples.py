"""The examples in `--help` and in the command reference. Each is a comment and a command line, within 76 columns."""

from __future__ import annotations

import re

EXAMPLES = r"""
# Show the demo with simulated Ethereum nodes
$ nodegate demo --kind evm

# Show failover to a paid provider, and what it costs
$ nodegate demo --story providers

# Answer a few questions, and make this server a public node
$ sudo nodegate setup

# The same without questions
$ sudo nodegate setup --domain rpc.example.org --email you@example.org --yes

# Enter the nodes at a prompt, and write nodegate.toml
$ nodegate init

# Write it without prompts
$ nodegate init --node http://192.0.2.1:8545 --node http://192.0.2.2:8545

# Balance requests over two nodes, without a configuration file
$ nodegate up --node http://192.0.2.1:8545 --node http://192.0.2.2:8545

# Run with a configuration file
$ nodegate up -c nodegate.toml

# Stop the gateway that uses the default state directory
$ nodegate down

# Install and start the services with this configuration
$ sudo nodegate install nodegate.toml

# Undo install and setup, and delete the settings and the state too
$ sudo nodegate uninstall --purge

# Run HAProxy for a gateway with start_haproxy = false
$ nodegate haproxy -c /etc/nodegate/nodegate.toml --state /var/lib/nodegate

# Validate a file before a start or a reload
$ nodegate config check nodegate.toml

# Apply the changes in the file that the gateway was started with
$ nodegate reload

# Back up a running gateway
$ nodegate backup /srv/backups/nodegate.tar.gz

# Restore it on a new machine
$ nodegate restore /srv/backups/nodegate.tar.gz --state /var/lib/nodegate

# Show the gateway on this machine
$ nodegate status

# Query another gateway, whose token is in NODEGATE_TOKEN
$ nodegate status --admin http://192.0.2.9:9780 --json

# Update the screen every second
$ nodegate top --interval 1

# Follow new events
$ nodegate events --follow

# Show who changed what in the last day (the audit log)
$ nodegate events --actor any --since 1d

# List the alerts that are firing
$ nodegate alerts list

# Send a test alert to all channels
$ nodegate alerts test

# Silence a node during maintenance
$ nodegate alerts silence node-down --node eu-1 --for 2h --reason "new disk"

# Look up a request by the X-Request-Id header of its response
$ nodegate why 000665F0C1D2E3A4000000004B5C6D7E

# Check that the gateway serves whatever its nodes serve
$ nodegate compare

# Find out why an unhealthy node still gets requests
$ nodegate plan

# Check that all gateways are alive
$ nodegate gateways

# List the nodes that are down, with the reasons
$ nodegate nodes list --status down

# Show the details of one node
$ nodegate nodes show eu-1

# Add a node, and wait until it serves
$ nodegate nodes add http://192.0.2.3:8545 --id eu-1 --wait

# Add a provider as a fallback, with its daily quota
$ nodegate nodes add 'https://rpc.example.org/v3/{key}' --kind evm \
    --key file:/etc/nodegate/keys/example --tier 2 --requests-per-day 100000

# Take a node out of service for maintenance
$ nodegate nodes drain eu-1 --wait

# Put it back into service
$ nodegate nodes serve eu-1

# Halve a node's share of the requests
$ nodegate nodes set eu-1 --weight 50

# Restart all nodes of a pool, one at a time
$ nodegate nodes roll --pool main \
    --run 'ssh "root@$NODEGATE_HOST" systemctl restart geth'

# Check a list of nodes without adding them
$ nodegate nodes import nodes.csv --kind evm --dry-run

# Show hit rates by pool and method
$ nodegate cache

# Delete the cached responses of one method
$ nodegate cache purge --method eth_call

# Compare each pool's size with its target
$ nodegate scale status

# Print the routing table in Fabio's JSON format
$ nodegate routes --json

# List the nodes that wait for approval
$ nodegate registrations list --only waiting

# Approve one of them
$ nodegate registrations approve 5f0c1d2e3a4b5c6d

# Serve in a community's pool
$ nodegate join https://pool.example.org/join --email you@example.org

# Leave it, and revoke its key
$ nodegate leave

# Check what a move to Consul would copy
$ nodegate registry move consul://127.0.0.1:8500 --dry-run

# Write back the nodes that the registry has lost
$ nodegate registry restore

# Show the allowed methods and their costs
$ nodegate policy show --kind evm

# Show what a policy file would change
$ nodegate policy diff policy.toml

# Apply it
$ nodegate policy apply policy.toml

# Test whether a request would be allowed
$ nodegate policy try --kind evm \
    --body '{"jsonrpc": "2.0", "id": 1, "method": "admin_peers"}'

# Undo the last change
$ nodegate policy rollback

# Let your validator client set its fee recipient without a key
$ nodegate policy trust 192.0.2.7 --kind beacon

# Create a key with a monthly quota
$ nodegate keys add acme --per-month 1000000 --note "Acme Ltd"

# Create a plan with a monthly quota in compute units
$ nodegate plans add starter --per-10s 2000 --units-per-month 50000000

# Create a key with a plan
$ nodegate keys add globex --plan starter

# Raise the quota of all keys with that plan
$ nodegate plans set starter --units-per-month 80000000

# Replace a key's secret, and accept the old one for another day
$ nodegate keys rotate acme --grace 24h

# Export this month's usage for billing
$ nodegate keys usage --by key --csv

# Show the clients with the most refused requests
$ nodegate clients --by refusals

# Ban a client for two hours
$ nodegate clients ban 203.0.113.7 --for 2h --reason scraping

# Get a certificate from Let's Encrypt
$ sudo nodegate certificate get rpc.example.org --email ops@example.org

# Install a certificate from another CA
$ sudo nodegate certificate install fullchain.pem privkey.pem

# Set the password for read-only access
$ nodegate password set --role viewer

# Print the token that Prometheus needs
$ nodegate token --metrics

# Rotate the admin token
$ nodegate token --new

# Check a node whose kind is detected
$ nodegate check http://192.0.2.1:8545

# Require Ethereum mainnet, ten peers and a recent block
$ nodegate check http://192.0.2.1:8545 --chain 1 -n 10 --max-head-age 60

# Show what a kind file reads from a node
$ nodegate check http://192.0.2.1:3030 --kind-file kinds/near.toml

# Write fleet.toml for one host
$ nodegate provision --init

# Download the node, and record its checksums
$ nodegate provision fleet.toml --pin

# Show what would change on the hosts
$ nodegate provision fleet.toml --check --diff

# Check this machine, with advice for each finding
$ nodegate doctor --fix-hints

# Check two hosts over SSH
$ nodegate doctor --sudo ops@node1 ops@node2

# Watch a node's API port for a minute
$ sudo nodegate capture --interface any --port 8545 --for 60

# Analyse a file from tcpdump
$ nodegate capture node.pcapng --port 8545

# Watch the connections to a node's API port
$ nodegate sockets --port 8545 --watch

# List the peers of a HORNET node
$ nodegate neighbours list --kind hornet --jwt-file /var/lib/hornet/api.jwt

# Remove peers that have been silent for 30 minutes
$ nodegate neighbours watch --grace 30m --remove-dead

# Write a scrape configuration and alerting rules
$ nodegate render prometheus --target 192.0.2.11:9780 --output out

# Write the Grafana dashboards
$ nodegate render grafana --output out

# Share a virtual IP with a second gateway
$ nodegate render keepalived -c nodegate.toml --address 192.0.2.100/24 \
    --interface eth0 --own 192.0.2.11 --peer 192.0.2.12 --output out

# Run three simulated Ethereum nodes
$ nodegate lab nodes --kind evm --count 3

# Make one of them fall behind
$ nodegate lab fault evm-2 lag --with milestones=20

# Let it catch up
$ nodegate lab heal evm-2

# Show how /etc/hosts differs from the cloud's servers
$ nodegate openstack hosts --cloud test --diff

# Show which network resources would be deleted
$ nodegate openstack purge --cloud test --dry-run

# Write the bundle to a file of your choice
$ nodegate support --output bundle.tar.gz

# Print the versions for a script
$ nodegate version --json
"""


def examples_of(path: str) -> str:
    """The examples of a command, such as `nodes add`. A group has those of its subcommands."""
    command = re.compile(rf"^\$ (sudo )?nodegate {path}( |$)", re.MULTILINE)
    return "\n\n".join(each for each in EXAMPLES.strip().split("\n\n") if command.search(each))
