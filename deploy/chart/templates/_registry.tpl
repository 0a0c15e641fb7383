{{/* The registry's variables for the gateways. By default it is in the Kubernetes API, and takes over the state of 0.3.0's
gateways://. That setting is always there, because `helm template` cannot tell an upgrade from an installation. */}}
{{- define "nodegate.registryEnv" -}}
{{- $name := include "nodegate.name" . -}}
- name: NODEGATE_REGISTRY__URL
  value: {{ .Values.registry | default (printf "kubernetes://%s/%s" .Release.Namespace $name) | quote }}
{{- if not .Values.registry }}
- name: NODEGATE_REGISTRY__MIGRATE_FROM
  value: {{ printf "gateways://%s-gateways.%s.svc:14269" $name .Release.Namespace | quote }}
{{- end }}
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
