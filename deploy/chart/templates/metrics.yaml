{{- $name := include "nodegate.name" . }}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "nodegate.labels" $ | nindent 4 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "nodegate.selector" $ | nindent 6 }}
      nodegate/metrics: "true"
  endpoints:
    {{- range list "/metrics" "/metrics/haproxy" }}
    - port: admin
      path: {{ . }}
      interval: {{ $.Values.metrics.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ include "nodegate.secretName" $ }}, key: metrics-token}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.grafana }}
{{- if .enabled }}
{{- range $path, $_ := $.Files.Glob "dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-{{ base $path | trimSuffix ".json" }}
  labels:
    {{- include "nodegate.labels" $ | nindent 4 }}
    {{- toYaml $.Values.metrics.grafana.labels | nindent 4 }}
data:
  {{ base $path }}: {{ $.Files.Get $path | toJson }}
{{- end }}
{{- end }}
{{- end }}
