{{- $name := include "nodegate.name" . }}
{{- $secretEnv := include "nodegate.secretEnv" . }}
{{- /* IPv6 is opened only where it is needed, because a pod's IPv6 address may be public. */}}
{{- $isDualStack := hasSuffix "DualStack" (.Values.service.ipFamilyPolicy | default "") }}
{{- $clients := ternary "[::]" "*" (or $isDualStack (has "IPv6" (.Values.service.ipFamilies | default list))) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "nodegate.labels" . | nindent 4 }}
  {{- with .Values.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  serviceName: {{ $name }}-gateways
  podManagementPolicy: Parallel
  {{- with .Values.updateStrategy }}
  updateStrategy: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- include "nodegate.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "nodegate.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include (print $.Template.BasePath "/configmap.yaml") . | sha256sum }}
        {{- with $secretEnv }}
        checksum/env: {{ sha256sum . }}
        {{- end }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "nodegate.serviceAccountName" . }}
      automountServiceAccountToken: true
      # Service link variables are not needed, and could be mistaken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.drainDelay 30 }}
      {{- include "nodegate.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- $spread := dict "maxSkew" 1 "topologyKey" "kubernetes.io/hostname" "whenUnsatisfiable" "ScheduleAnyway" }}
        {{- $_ := set $spread "labelSelector" (dict "matchLabels" (include "nodegate.selector" . | fromYaml)) }}
        {{- range .Values.topologySpreadConstraints | default (list dict) }}
        {{- $constraint := deepCopy $spread }}
        {{- range $key, $value := . }}{{ $_ := set $constraint $key $value }}{{ end }}
        - {{ toYaml $constraint | indent 10 | trim }}
        {{- end }}
      {{- if or .Values.initContainers (not .Values.existingSecret) }}
      initContainers:
        {{- if not .Values.existingSecret }}
        - name: init-secrets
          {{- include "nodegate.container" . | nindent 10 }}
          command: [python3, -c, {{ .Files.Get "files/init_secrets.py" | toJson }}]
          args: [{{ $name }}, /var/run/secrets/kubernetes.io/serviceaccount, /etc/nodegate-secret]
          volumeMounts:
            - {name: secret, mountPath: /etc/nodegate-secret}
        {{- end }}
        {{- with .Values.initContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- end }}
      containers:
        - name: nodegate
          {{- include "nodegate.container" . | nindent 10 }}
          args: [up, --config, /etc/nodegate/nodegate.toml, --listen, "{{ $clients }}:14267", --admin, "*:9780"]
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: NODEGATE_CLUSTER__NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODEGATE_CLUSTER__ADDRESS, value: $(POD_IP)}
            - {name: NODEGATE_IPV6_FALLBACK, value: "true"}
            - {name: NODEGATE_CLUSTER__PEERS, value: "*:14268"}
            - {name: NODEGATE_CLUSTER__EXCHANGE, value: "*:14269"}
            - {name: NODEGATE_CLUSTER__SECRET_FILE, value: /etc/nodegate-secret/cluster}
            - {name: NODEGATE_CLUSTER__LEASE, value: {{ .Release.Namespace }}/{{ $name }}}
            - {name: NODEGATE_REGISTRY__URL, value: {{ include "nodegate.registryUrl" . | quote }}}
            {{- with .Values.nodes.kind }}
            - {name: NODEGATE_POOLS__{{ $.Values.nodes.pool }}__KIND, value: {{ . | quote }}}
            {{- end }}
            {{- range $pool, $_ := .Values.policies }}
            - {name: NODEGATE_POOLS__{{ $pool }}__POLICY, value: /etc/nodegate/policy-{{ $pool }}.toml}
            {{- end }}
            {{- if .Values.keyRequired }}
            - {name: NODEGATE_GATEWAY__KEY_REQUIRED, value: "true"}
            {{- end }}
            {{- with .Values.keylessPools }}
            - {name: NODEGATE_GATEWAY__KEYLESS_POOLS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- with .Values.trustedProxies }}
            - {name: NODEGATE_GATEWAY__TRUSTED_PROXIES, value: {{ join "," . | quote }}}
            {{- end }}
            {{- with .Values.clientHeader }}
            - {name: NODEGATE_GATEWAY__CLIENT_HEADER, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.proxyProtocol }}
            - {name: NODEGATE_GATEWAY__PROXY_PROTOCOL, value: {{ join "," . | quote }}}
            {{- end }}
            {{- if .Values.tls.secretName }}
            - {name: NODEGATE_GATEWAY__TLS_LISTEN, value: "{{ $clients }}:14443"}
            - {name: NODEGATE_GATEWAY__TLS_CERTIFICATE, value: /etc/nodegate-tls/tls.crt}
            - {name: NODEGATE_GATEWAY__TLS_KEY, value: /etc/nodegate-tls/tls.key}
            {{- end }}
            {{- if not .Values.cache.enabled }}
            - {name: NODEGATE_CACHE__ENABLED, value: "false"}
            {{- end }}
            {{- with include "nodegate.cacheSize" . }}
            - {name: NODEGATE_CACHE__MAX_SIZE_MB, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.cache.existingSecret }}
            - {name: NODEGATE_CACHE__URL, valueFrom: {secretKeyRef: {name: {{ . }}, key: url}}}
            {{- end }}
            {{- with concat .Values.env .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- $envFrom := concat .Values.envFrom .Values.extraEnvFrom }}
          {{- if or $envFrom $secretEnv }}
          envFrom:
            {{- with $envFrom }}{{ toYaml . | nindent 12 }}{{ end }}
            {{- if $secretEnv }}
            - secretRef: {name: {{ $name }}-env}
            {{- end }}
          {{- end }}
          ports:
            - {name: clients, containerPort: 14267}
            {{- if .Values.tls.secretName }}
            - {name: https, containerPort: 14443}
            {{- end }}
            - {name: admin, containerPort: 9780}
            - {name: peers, containerPort: 14268}
            - {name: exchange, containerPort: 14269}
          startupProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 1
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
          # A restart also kills HAProxy, so this should fail only if nodegate hangs.
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # Accept connections until the pod's termination has propagated. Then the image's stop signal, SIGINT, drains it.
            preStop:
              exec: {command: [sleep, "{{ .Values.drainDelay }}"]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/nodegate}
            - {name: secret, mountPath: /var/lib/nodegate/token, subPath: token, readOnly: true}
            - {name: secret, mountPath: /var/lib/nodegate/metrics-token, subPath: metrics-token, readOnly: true}
            - {name: secret, mountPath: /etc/nodegate-secret, readOnly: true}
            - {name: config, mountPath: /etc/nodegate, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.secretName }}
            # Without subPath, so that a renewed certificate reaches the pod.
            - {name: nodegate-tls, mountPath: /etc/nodegate-tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- with .Values.extraContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
            {{- if .Values.kinds }}
            # A key cannot name a folder.
            items:
              - {key: nodegate.toml, path: nodegate.toml}
              {{- range $pool, $_ := .Values.policies }}
              - {key: policy-{{ $pool }}.toml, path: policy-{{ $pool }}.toml}
              {{- end }}
              {{- range $kind, $_ := .Values.kinds }}
              - {key: kind-{{ $kind }}.toml, path: kinds/{{ $kind }}.toml}
              {{- end }}
            {{- end }}
        - name: secret
          {{- with .Values.existingSecret }}
          secret:
            secretName: {{ . }}
            defaultMode: 0440
            # Listed, so that the pod's events name a missing key.
            items: [{key: cluster, path: cluster}, {key: token, path: token}, {key: metrics-token, path: metrics-token}]
          {{- else }}
          emptyDir: {medium: Memory}
          {{- end }}
        {{- with .Values.tls.secretName }}
        - name: nodegate-tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        - name: tmp
          emptyDir: {}
        {{- if not .Values.persistence.enabled }}
        - name: state
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.persistence.size }}}}
  {{- end }}
