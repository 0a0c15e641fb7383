nodes:
  select: app.kubernetes.io/name in (geth, reth)
  kind: evm
  port: http-rpc
  namespaces: [default]
config: |
  [pools.main]
  retries = 2
policies:
  main: |
    kind = "evm"
autoscaling:
  enabled: true
service:
  type: LoadBalancer
  port: 80
  nodePort: 30080
  httpsNodePort: 30443
  loadBalancerClass: example.org/balancer
  loadBalancerSourceRanges: [192.0.2.0/24]
tls:
  secretName: rpc-tls
ingress:
  enabled: true
  className: nginx
  hosts: [{host: rpc.example.org, paths: []}, {host: "*.example.org", paths: [{path: /main, pathType: Exact}]}]
  tls: [{secretName: rpc-tls, hosts: [rpc.example.org]}]
httpRoute:
  enabled: true
  parentRefs: [{name: public, namespace: infra}]
  hostnames: [rpc.example.org]
trustedProxies: [10.244.0.0/16, "fd00::/8"]
clientHeader: X-Real-IP
proxyProtocol: [10.0.1.0/24]
cache:
  url: redis://:password@valkey:6379
  maxSizeMb: 2000000
existingSecret: gateway-secrets
image:
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
imagePullSecrets: [{name: registry}]
serviceAccount:
  name: gateways
  annotations: {example.org/role: gateway}
persistence:
  enabled: false
dashboard:
  ingress:
    enabled: true
    className: nginx
    host: gateway.example.org
    tlsSecret: gateway-tls
  httpRoute:
    enabled: true
    host: gateway.example.org
    parentRefs: [{name: public, namespace: infra}]
metrics:
  serviceMonitor:
    enabled: true
    labels: {release: prometheus}
  grafana:
    enabled: true
env:
  - {name: TZ, value: UTC}
extraEnv:
  - {name: LANG, value: C.UTF-8}
extraEnvFrom: [{secretRef: {name: provider-keys}}]
secretEnv: {PROVIDER_KEY: secret}
extraVolumes: [{name: ca, configMap: {name: ca}}]
extraVolumeMounts: [{name: ca, mountPath: /etc/ca}]
initContainers: [{name: prepare, image: busybox}]
extraContainers: [{name: logs, image: busybox}]
podDisruptionBudget: {minAvailable: 50%}
updateStrategy: {type: OnDelete}
topologySpreadConstraints: [{topologyKey: topology.kubernetes.io/zone}]
priorityClassName: system-cluster-critical
annotations: {example.org/team: chain}
