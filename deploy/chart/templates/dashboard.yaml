{{- $name := include "nodegate.name" . }}
{{- with .Values.dashboard.ingress }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}-dashboard
  labels: {{- include "nodegate.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .tlsSecret }}
  tls: [{hosts: [{{ $.Values.dashboard.ingress.host | quote }}], secretName: {{ . }}}]
  {{- end }}
  rules:
    - host: {{ required "dashboard.ingress.host must be set to the dashboard's host name" .host | quote }}
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: {{ $name }}-dashboard, port: {name: http}}}}
{{- end }}
{{- end }}
{{- with .Values.dashboard.httpRoute }}
{{- if .enabled }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ $name }}-dashboard
  labels: {{- include "nodegate.labels" $ | nindent 4 }}
spec:
  parentRefs: {{- required "dashboard.httpRoute.parentRefs names the Gateway" .parentRefs | toYaml | nindent 4 }}
  {{- with .host }}
  hostnames: [{{ . | quote }}]
  {{- end }}
  rules:
    - backendRefs: [{name: {{ $name }}-dashboard, port: 80}]
{{- end }}
{{- end }}
