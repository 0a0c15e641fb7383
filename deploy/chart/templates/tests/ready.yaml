{{- $name := include "nodegate.name" . }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  # Another name, so that the Services do not select this pod.
  labels: {{- include "nodegate.labels" . | fromYaml | merge (dict "app.kubernetes.io/name" (printf "%s-test" (include "nodegate.appName" .))) | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- include "nodegate.pod" . | nindent 2 }}
  containers:
    - name: test
      {{- include "nodegate.container" . | nindent 6 }}
      command: [python3, -c]
      # Any response on the client port passes: its status depends on the kind of the nodes.
      args:
        - |
          import http.client, ssl
          from urllib.request import urlopen
          urlopen("http://{{ $name }}-gateways:9780/readyz", timeout=10)
          {{- if .Values.tls.secretName }}
          # The certificate is for the public name, not the Service's.
          unverified = ssl._create_unverified_context()
          clients = http.client.HTTPSConnection("{{ $name }}", {{ .Values.service.httpsPort }}, timeout=10, context=unverified)
          {{- else }}
          clients = http.client.HTTPConnection("{{ $name }}", {{ .Values.service.port }}, timeout=10)
          {{- end }}
          clients.request("GET", "/")
          print("the gateways are ready, and clients get a response:", clients.getresponse().status)
