# docs/guides/kubernetes.md has examples. Only `nodes` has to be set.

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

# Kind files by name, as TOML strings: see docs/reference/kind-files.md.
kinds: {}

# API keys: see docs/guides/api-keys.md.
# Refuses requests without a key in every pool.
keyRequired: false
# The exceptions. Each must be nodes.pool, or a pool that `config` names.
keylessPools: []

# Registry URL; empty: the Kubernetes API. For a kubernetes:// URL of your own, create its Role yourself.
registry: ""

# A Secret with the keys cluster, token and metrics-token. Empty: the first pod generates them.
existingSecret: ""

# Replaces "nodegate" in the objects' names and labels. Set these two only at installation.
nameOverride: ""
# Replaces the objects' whole name.
fullnameOverride: ""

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
  # Such as sha256:…; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Added to imagePullSecrets.
  pullSecrets: []
imagePullSecrets: []

# The Service for clients.
service:
  type: ClusterIP
  # For NodePort and LoadBalancer. With Cluster, client addresses are lost to SNAT, so clients share rate limits.
  externalTrafficPolicy: Local
  # PreferDualStack serves clients over IPv4 and IPv6. Empty: only over the cluster's first address family.
  ipFamilyPolicy: ""
  # Such as [IPv6, IPv4]. Empty: the cluster's order.
  ipFamilies: []
  port: 14267
  # Used with tls.secretName.
  httpsPort: 443
  # For NodePort and LoadBalancer; 0: Kubernetes chooses.
  nodePort: 0
  httpsNodePort: 0
  # For LoadBalancer.
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  annotations: {}

# HTTPS, served by the gateways themselves.
tls:
  # A Secret with tls.crt and tls.key, such as cert-manager's. Renewals need no restart.
  secretName: ""
  # Removes the HTTP port from the Service.
  httpsOnly: false

# An Ingress for clients. Set trustedProxies too.
ingress:
  enabled: false
  className: ""
  annotations: {}
  # Such as [{host: rpc.example.org, paths: [{path: /, pathType: Prefix}]}]. Empty: all hosts, or all paths.
  hosts: []
  # Such as [{secretName: rpc-tls, hosts: [rpc.example.org]}].
  tls: []

# An HTTPRoute (Gateway API) for clients. Set trustedProxies too.
httpRoute:
  enabled: false
  annotations: {}
  # The Gateways, such as [{name: public, namespace: infra}].
  parentRefs: []
  hostnames: []

# Networks of the HTTP proxies in front, such as the Ingress controller's pods.
trustedProxies: []
# The header with the client's address; empty: X-Forwarded-For.
clientHeader: ""
# Networks of the load balancers that send the PROXY protocol.
proxyProtocol: []

# The persistent cache of finalized data.
cache:
  enabled: true
  # A Valkey or Redis server that the gateways share, such as redis://valkey:6379. Empty: each uses its volume.
  url: ""
  # A Secret with that URL in its key `url`. Use it if the URL contains a password.
  existingSecret: ""
  # Size limit in MiB. 0: half of persistence.size, or 1024 on a server.
  maxSizeMb: 0

# Seconds for which a terminating pod still accepts connections, while its removal propagates. Requests in flight
# get ten more seconds.
drainDelay: 10

persistence:
  enabled: true
  # Kubernetes does not allow changing this in an upgrade.
  size: 1Gi
  storageClass: ""

# Enough for 100,000 clients, an open dashboard and reloads. Threads, buffers and old workers adapt to `limits`, and
# without those to the whole Kubernetes node.
resources:
  requests:
    cpu: 250m
    memory: 512Mi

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

serviceAccount:
  create: true
  # Empty: the name of the other objects.
  name: ""
  annotations: {}

rbac:
  # False: you create the Roles of templates/rbac.yaml yourself.
  create: true

# The pods' security context. Set a key to null to remove it, such as runAsUser, runAsGroup and fsGroup on OpenShift.
securityContext:
  runAsNonRoot: true
  runAsUser: 14267
  runAsGroup: 14267
  fsGroup: 14267
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# An alias of securityContext, named as by `helm create`; its keys take precedence.
podSecurityContext: {}
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Environment variables, such as providers' API keys: [{name: KEY, valueFrom: {secretKeyRef: …}}]. Both lists apply.
env: []
extraEnv: []
# Whole Secrets or ConfigMaps as variables: [{secretRef: {name: keys}}]. Both lists apply.
envFrom: []
extraEnvFrom: []
# Variables that the chart puts into a Secret: {KEY: value}.
secretEnv: {}

# Files that `config` refers to, such as a CA bundle.
extraVolumes: []
extraVolumeMounts: []
initContainers: []
extraContainers: []

# minAvailable or maxUnavailable; empty: maxUnavailable 1.
podDisruptionBudget: {}
updateStrategy: {}
# Omitted keys keep their defaults, which spread the gateways across machines where possible.
topologySpreadConstraints: []
priorityClassName: ""
# Annotations of the StatefulSet.
annotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
