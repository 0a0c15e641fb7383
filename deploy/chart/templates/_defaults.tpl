{{/* Adds missing values: `helm upgrade --reuse-values` from 0.3.0 ignores this chart's values.yaml. */}}
{{- define "nodegate.defaults" -}}
{{- range $key, $default := include "nodegate.valuesSince030" . | fromYaml }}
{{- if not (hasKey $.Values $key) }}
{{- $_ := set $.Values $key $default }}
{{- else if has $key (list "cache" "rbac" "service" "serviceAccount") }}
{{- range $inner, $value := $default }}
{{- if not (hasKey (get $.Values $key) $inner) }}{{ $_ := set (get $.Values $key) $inner $value }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "nodegate.valuesSince030" -}}
cache: {enabled: true}
rbac: {create: true}
service: {externalTrafficPolicy: Local, httpsPort: 443}
serviceAccount: {create: true}
securityContext:
  runAsNonRoot: true
  runAsUser: 14267
  runAsGroup: 14267
  fsGroup: 14267
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
tls: {}
ingress: {}
httpRoute: {}
secretEnv: {}
imagePullSecrets: []
extraEnv: []
envFrom: []
extraEnvFrom: []
{{- end }}
