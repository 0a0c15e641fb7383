{{/* The registry's URL. By default the registry is in the Kubernetes API. */}}
{{- define "nodegate.registryUrl" -}}
{{- $name := include "nodegate.name" . }}
{{- $url := .Values.registry | default (printf "kubernetes://%s/%s" .Release.Namespace $name) }}
{{- /* Pods that still run on gateways:// may have no volume, so replacing them would lose their state. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isReplicated := regexMatch `"NODEGATE_REGISTRY__URL","value":"gateways:` (toJson (dig "spec" dict $live)) }}
{{- $isMoved := or .Values.registry (lookup "v1" "Secret" .Release.Namespace (printf "%s.cluster" $name)) }}
{{- if or (hasPrefix "gateways:" $url) (and $isReplicated (not $isMoved)) }}
{{- fail "registry: gateways:// was removed. Upgrade to chart 0.9.0 with an empty `registry` first, which moves the state to Kubernetes. Or run `nodegate registry move URL` in a pod, and set `registry` to that URL" }}
{{- end }}
{{- $url }}
{{- end }}

{{/* The Role's rules for the leader's Lease and for the default registry. They must match `role_rules` in layout.py. */}}
{{- define "nodegate.registryRules" -}}
{{- $name := include "nodegate.name" . -}}
{{- if not .Values.registry -}}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ $name }}.nodes, {{ range until 8 }}{{ $name }}.api-keys-{{ . }}, {{ end }}{{ $name }}.cluster]
  verbs: [get, watch, create, patch]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ $name }}.policies, {{ range until 4 }}{{ $name }}.bans-{{ . }}, {{ end }}{{ $name }}.status{{ range until 31 }}, {{ $name }}.key-usage-{{ . }}{{ end }}]
  verbs: [get, watch, create, patch]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [list]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ range until 64 }}{{ if . }}, {{ end }}{{ $name }}.gateway-{{ . }}{{ end }}]
  verbs: [create, patch]
{{ end -}}
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ $name | quote }}]
  verbs: [get, create, patch, update]
{{- end }}
