{{/* Not .Chart.Name, which an alias changes: it is part of the immutable selector. */}}
{{- define "nodegate.appName" -}}
{{ .Values.nameOverride | default "nodegate" }}
{{- end }}

{{/* The name of the release's objects. A StatefulSet's may have 52 characters. */}}
{{- define "nodegate.name" -}}
{{- $app := include "nodegate.appName" . }}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride }}
{{- else if contains $app .Release.Name }}
{{- .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" (.Release.Name | trunc 30 | trimSuffix "-") $app | trunc 52 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "nodegate.secretName" -}}
{{ .Values.existingSecret | default (include "nodegate.name" .) }}
{{- end }}

{{- define "nodegate.serviceAccountName" -}}
{{- if not .Values.serviceAccount.create }}
{{- required "serviceAccount.name must name an existing account when serviceAccount.create is false" .Values.serviceAccount.name }}
{{- else }}
{{- .Values.serviceAccount.name | default (include "nodegate.name" .) }}
{{- end }}
{{- end }}

{{- define "nodegate.selector" -}}
app.kubernetes.io/name: {{ include "nodegate.appName" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "nodegate.labels" -}}
{{ include "nodegate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* What every pod of the chart has in its spec. */}}
{{- define "nodegate.pod" -}}
{{- $context := deepCopy (.Values.securityContext | default dict) }}
{{- range $key, $value := .Values.podSecurityContext }}
{{- $_ := unset $context $key }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $context $key $value }}{{ end }}
{{- end -}}
securityContext: {{- toYaml $context | nindent 2 }}
{{- with concat .Values.imagePullSecrets .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* What every container of the chart has. */}}
{{- define "nodegate.container" -}}
{{- with .Values.image -}}
image: {{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ with .digest }}@{{ . }}{{ end }}
imagePullPolicy: {{ .pullPolicy }}
{{- end }}
securityContext: {{- toYaml .Values.containerSecurityContext | nindent 2 }}
resources: {{- toYaml .Values.resources | nindent 2 }}
{{- end }}

{{/* The variables that the Secret NAME-env holds, as YAML; empty if there are none. */}}
{{- define "nodegate.secretEnv" -}}
{{- $variables := deepCopy .Values.secretEnv }}
{{- with .Values.cache.url }}{{ $_ := set $variables "NODEGATE_CACHE__URL" . }}{{ end }}
{{- range $name, $value := $variables }}
{{ $name | quote }}: {{ b64enc $value }}
{{- end }}
{{- end }}

{{/* The cache's size limit in MiB; empty if `config` or the gateway's default decides. */}}
{{- define "nodegate.cacheSize" -}}
{{- $configured := regexMatch `(?m)^[^#\n]*(max_size_mb|(redis|valkey)s?://)` .Values.config }}
{{- if .Values.cache.maxSizeMb }}
{{- int64 .Values.cache.maxSizeMb }}
{{- else if not (or .Values.cache.url .Values.cache.existingSecret $configured) }}
{{- $bytes := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $size := .Values.persistence.size }}
{{- $unit := regexFind "[A-Za-z]*$" $size }}
{{- if not (hasKey $bytes $unit) }}{{ fail (printf "persistence.size: %s is not a size such as 10Gi" $size) }}{{ end }}
{{- divf (mulf (trimSuffix $unit $size) (get $bytes $unit)) 2 1048576 | int64 | max 1 }}
{{- end }}
{{- end }}
