{{- $name := include "nodegate.name" . }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels: {{- include "nodegate.labels" . | nindent 4 | replace "app.kubernetes.io/name: nodegate" "app.kubernetes.io/name: nodegate-test" }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext: {{- include "nodegate.pod" . | nindent 4 }}
  containers:
    - name: test
      image: {{ include "nodegate.image" . }}
      securityContext: {{- include "nodegate.restricted" . | nindent 8 }}
      command: [python3, -c]
      # Any response on the client port passes: its status depends on the kind of the nodes.
      args:
        - |
          import http.client
          from urllib.request import urlopen
          urlopen("http://{{ $name }}-gateways:9780/readyz", timeout=10)
          clients = http.client.HTTPConnection("{{ $name }}", {{ .Values.service.port }}, timeout=10)
          clients.request("GET", "/")
          print("the gateways are ready, and clients get a response:", clients.getresponse().status)
