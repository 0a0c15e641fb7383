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
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- with .Values.service.ipFamilies }}
  ipFamilies: {{ toJson . }}
  {{- end }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- if eq .Values.service.type "LoadBalancer" }}
  {{- with .Values.service.loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  selector: {{- include "nodegate.selector" . | nindent 4 }}
  ports:
    {{- $external := ne .Values.service.type "ClusterIP" }}
    {{- if not .Values.tls.httpsOnly }}
    - name: http
      port: {{ .Values.service.port }}
      targetPort: clients
      {{- with and $external .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- else if not .Values.tls.secretName }}
    {{- fail "tls.httpsOnly needs tls.secretName" }}
    {{- end }}
    {{- if .Values.tls.secretName }}
    - name: https
      port: {{ .Values.service.httpsPort }}
      targetPort: https
      {{- with and $external .Values.service.httpsNodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
---
# The StatefulSet's headless Service. It includes the gateways that are not ready yet, so that they can be inspected.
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
