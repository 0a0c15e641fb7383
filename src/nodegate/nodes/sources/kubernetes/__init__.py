"""The source `kubernetes://NAMESPACE`, and the API client that `nodegate.gateway.cluster.lease` also uses."""
