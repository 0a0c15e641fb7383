apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "nodegate.name" . }}
  labels: {{- include "nodegate.labels" . | nindent 4 }}
data:
  nodegate.toml: |
    {{- range .Values.nodes.namespaces | default (list .Release.Namespace) }}
    [[sources]]
    url = "kubernetes://{{ . }}"
    {{- with $.Values.nodes }}
    pool = {{ .pool | toJson }}
    {{- with .select }}
    select = {{ toJson . }}
    {{- end }}
    {{- with .kind }}
    kind = {{ toJson . }}
    {{- end }}
    {{- with .port }}
    port = {{ toJson . }}
    {{- end }}
    {{- end }}
    {{ end }}
    {{- .Values.config | nindent 4 }}
  {{- range $kind, $text := .Values.kinds }}
  kind-{{ $kind }}.toml: |
    {{- $text | nindent 4 }}
  {{- end }}
  {{- range $pool, $text := .Values.policies }}
  policy-{{ $pool }}.toml: |
    {{- $text | nindent 4 }}
  {{- end }}
