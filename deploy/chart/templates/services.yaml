{{- $name := include "nodegate.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "nodegate.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector: {{- include "nodegate.selector" . | nindent 4 }}
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: clients}
---
# Headless Service by which the gateways discover each other, including those that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-gateways
  labels:
    {{- include "nodegate.labels" . | nindent 4 }}
    nodegate/metrics: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "nodegate.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9780, targetPort: admin}
    - {name: peers, port: 14268, targetPort: peers}
    - {name: exchange, port: 14269, targetPort: exchange}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-dashboard
  labels: {{- include "nodegate.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "nodegate.selector" . | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-0
  ports:
    - {name: http, port: 80, targetPort: admin}
