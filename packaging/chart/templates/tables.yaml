{{- if (.Values.tables).args }}
{{- $tables := .Values.tables }}
{{- $brokers := include "milepost.name" . }}
{{- $name := printf "%s-tables" $brokers }}
{{- /* The Services and the network policy of the brokers must not select this pod. */}}
{{- $labels := dict "app.kubernetes.io/name" "milepost-tables" "app.kubernetes.io/instance" .Release.Name }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ merge (deepCopy $labels) ($tables.podLabels | default dict) | toJson }}
    spec:
      {{- with $tables.pod }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: tables
          image: "{{ .Values.image.repository }}:{{ $tables.imageTag | default (print (.Values.image.tag | default .Chart.AppVersion) "-tables") }}"
          command: [milepost-tables, run, "--metrics-listen=[$(POD_IP)]:9292", "--memory={{ $tables.memoryMiB }}MiB"]
          args: {{ toJson $tables.args }}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: MILEPOST_BOOTSTRAP
              value: {{ $brokers }}:{{ values .Values.listeners | sortAlpha | first }}
          {{- with $tables.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: http, containerPort: 9292}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 250m, memory: {{ $tables.memoryMiB }}Mi}
            limits: {memory: {{ mul 2 $tables.memoryMiB }}Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: {{ toJson $tables.volumeMounts }}
{{- if .Values.monitoring.prometheus }}
{{- $monitored := merge (deepCopy $labels) .Values.monitoring.labels | toJson }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ $monitored }}
spec:
  selector:
    matchLabels: {{ toJson $labels }}
  podMetricsEndpoints:
    - port: http
      relabelings:
        - {targetLabel: job, replacement: {{ $name }}}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $monitored }}
spec: {{- .Files.Get "monitoring/table_alerts.yml" | required "build.sh adds the alerts to the chart" | nindent 2 }}
{{- end }}
{{- end }}
