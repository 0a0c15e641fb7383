{{- $name := include "nodegate.name" . }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "nodegate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "nodegate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: clients}, {port: https}, {port: admin}]
    - ports: [{port: peers}, {port: exchange}]
      from:
        - podSelector:
            matchLabels: {{- include "nodegate.selector" . | nindent 14 }}
{{- end }}
