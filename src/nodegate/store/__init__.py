"""The key-value stores that hold a gateway's or a cluster's records: SQLite, Consul and Kubernetes."""
