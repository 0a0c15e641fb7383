# docs/kubernetes.md has examples. Only `nodes` has to be set.

# The full nodes: existing Services, discovered by label.
nodes:
  # As in `kubectl get services --selector`, such as app.kubernetes.io/name=geth.
  # Empty: Services with the label nodegate.kind.
  select: ""
  # Such as evm; empty: detected by probing the nodes.
  kind: ""
  pool: main
  # Name or number of the pods' client port; empty: detected.
  port: ""
  # Namespaces to search; empty: the release's namespace.
  namespaces: []

# Additional nodegate.toml content, as a string: [pools.main], [alerts.channels.NAME], more [[sources]]…
config: ""

# Policies by pool, as TOML strings.
policies: {}

# Registry URL; empty: the gateways replicate the registry among themselves, without an external service.
registry: ""

replicas: 2

autoscaling:
  enabled: false
  minReplicas: 2
  maxReplicas: 6
  # Percent of the requested CPU.
  targetCPU: 70

image:
  repository: nodegate
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The Service for clients.
service:
  type: ClusterIP
  # For NodePort and LoadBalancer. With Cluster, all clients have the address of a machine, and share its limits.
  externalTrafficPolicy: Local
  port: 14267
  annotations: {}

# Seconds for which a terminating pod still accepts connections, while its removal propagates. Requests in flight
# get ten more seconds.
drainDelay: 10

persistence:
  enabled: true
  size: 1Gi
  storageClass: ""

resources:
  requests:
    cpu: 250m
    memory: 256Mi

# The admin API and dashboard of the first gateway; changes made there apply to all.
dashboard:
  ingress:
    enabled: false
    className: ""
    host: ""
    annotations: {}
    # Name of a Secret with the certificate.
    tlsSecret: ""
  httpRoute:
    enabled: false
    host: ""
    # The Gateways, such as [{name: public, namespace: infra}].
    parentRefs: []

metrics:
  # Needs the Prometheus operator; `labels` must match its selector.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  # ConfigMaps with the dashboards, for Grafana's sidecar.
  grafana:
    enabled: false
    labels:
      grafana_dashboard: "1"

# Allows only gateways to reach the gateway-to-gateway ports.
networkPolicy:
  enabled: true

# Environment variables, such as providers' API keys: [{name: KEY, valueFrom: {secretKeyRef: …}}].
env: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
