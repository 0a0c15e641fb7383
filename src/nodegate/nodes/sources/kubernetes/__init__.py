"""The source `kubernetes://NAMESPACE`, which discovers nodes from EndpointSlices."""
