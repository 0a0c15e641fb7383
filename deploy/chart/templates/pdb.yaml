{{- $name := include "nodegate.name" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "nodegate.labels" . | nindent 4 }}
spec:
  {{- .Values.podDisruptionBudget | default (dict "maxUnavailable" 1) | toYaml | nindent 2 }}
  selector:
    matchLabels: {{- include "nodegate.selector" . | nindent 6 }}
