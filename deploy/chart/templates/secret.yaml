{{- $name := include "nodegate.name" . }}
{{- $live := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $annotations := dig "metadata" "annotations" dict $live }}
{{- if not .Values.existingSecret }}
# The gateways' shared secret, the operators' token, and the metrics token. The first pod generates them.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "nodegate.labels" . | nindent 4 }}
{{- /* Chart 0.3.0 rendered the values, so Helm would remove them if they were missing here. */}}
{{- if and $live.data (not (hasKey $annotations "nodegate/generated")) }}
data: {{- toYaml $live.data | nindent 2 }}
{{- end }}
{{- else if and (eq .Values.existingSecret $name) (hasKey $annotations "meta.helm.sh/release-name") (not (hasKey $annotations "helm.sh/resource-policy")) }}
{{- fail (printf "existingSecret: Helm would delete %s, which it created; first annotate it with helm.sh/resource-policy=keep" $name) }}
{{- end }}
{{- with include "nodegate.secretEnv" . }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-env
  labels: {{- include "nodegate.labels" $ | nindent 4 }}
data: {{- trim . | nindent 2 }}
{{- end }}
