{{- $name := include "nodegate.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "nodegate.labels" . | nindent 4 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  serviceName: {{ $name }}-gateways
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "nodegate.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "nodegate.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include (print $.Template.BasePath "/configmap.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      # Service link variables are not needed, and could be mistaken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.drainDelay 30 }}
      securityContext: {{- include "nodegate.pod" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "nodegate.selector" . | nindent 14 }}
      containers:
        - name: nodegate
          image: {{ include "nodegate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [up, --config, /etc/nodegate/nodegate.toml, --listen, "*:14267", --admin, "*:9780"]
          securityContext: {{- include "nodegate.restricted" . | nindent 12 }}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: NODEGATE_CLUSTER__NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODEGATE_CLUSTER__ADDRESS, value: $(POD_IP)}
            - {name: NODEGATE_CLUSTER__PEERS, value: "*:14268"}
            - {name: NODEGATE_CLUSTER__EXCHANGE, value: "*:14269"}
            - {name: NODEGATE_CLUSTER__SECRET_FILE, value: /etc/nodegate-secret/cluster}
            - {name: NODEGATE_CLUSTER__LEASE, value: {{ .Release.Namespace }}/{{ $name }}}
            - name: NODEGATE_REGISTRY__URL
              value: {{ .Values.registry | default (printf "gateways://%s-gateways.%s.svc:14269" $name .Release.Namespace) | quote }}
            {{- with .Values.nodes.kind }}
            - {name: NODEGATE_POOLS__{{ $.Values.nodes.pool }}__KIND, value: {{ . | quote }}}
            {{- end }}
            {{- range $pool, $_ := .Values.policies }}
            - {name: NODEGATE_POOLS__{{ $pool }}__POLICY, value: /etc/nodegate/policy-{{ $pool }}.toml}
            {{- end }}
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: clients, containerPort: 14267}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/nodegate}
            - {name: secret, mountPath: /var/lib/nodegate/token, subPath: token, readOnly: true}
            - {name: secret, mountPath: /var/lib/nodegate/metrics-token, subPath: metrics-token, readOnly: true}
            - {name: secret, mountPath: /etc/nodegate-secret, readOnly: true}
            - {name: config, mountPath: /etc/nodegate, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: secret
          secret: {secretName: {{ $name }}, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
        {{- if not .Values.persistence.enabled }}
        - name: state
          emptyDir: {}
        {{- end }}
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
