{{- $name := include "nodegate.name" . }}
{{- with .Values.httpRoute }}
{{- if .enabled }}
{{- if $.Values.tls.httpsOnly }}{{ fail "httpRoute needs the Service's HTTP port: unset tls.httpsOnly" }}{{ end }}
{{- if not .parentRefs }}{{ fail "httpRoute.parentRefs must name a Gateway" }}{{ end }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ $name }}
  labels: {{- include "nodegate.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs: {{- toYaml .parentRefs | nindent 4 }}
  {{- with .hostnames }}
  hostnames: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - backendRefs: [{name: {{ $name }}, port: {{ $.Values.service.port }}}]
{{- end }}
{{- end }}
