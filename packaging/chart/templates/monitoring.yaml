{{- $name := include "milepost.name" . }}
{{- $labels := merge (include "milepost.labels" . | fromYaml) .Values.monitoring.labels | toJson }}
{{- if .Values.monitoring.prometheus }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{- include "milepost.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- if .Values.monitoring.loginSecret }}
      scheme: https
      {{- include "milepost.scrapeLogin" . | nindent 6 }}
      {{- end }}
      relabelings:
        - {targetLabel: job, replacement: {{ $name }}}
---
# All brokers return the same figures of the cluster, so only one is scraped.
apiVersion: monitoring.coreos.com/v1alpha1
kind: ScrapeConfig
metadata:
  name: {{ $name }}-cluster
  labels: {{ $labels }}
spec:
  metricsPath: /metrics/cluster
  {{- if .Values.monitoring.loginSecret }}
  scheme: HTTPS
  {{- include "milepost.scrapeLogin" . | nindent 2 }}
  {{- end }}
  staticConfigs:
    - targets: ["{{ $name }}.{{ .Release.Namespace }}.svc:9292"]
      labels: {job: {{ $name }}-cluster, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec: {{- .Files.Get "monitoring/alerts.yml" | required "build.sh adds the alerts to the chart" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.grafana }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{ merge (dict "grafana_dashboard" "1") (fromJson $labels) | toJson }}
data:
  milepost.json: {{ .Files.Get "monitoring/dashboard.json" | required "build.sh adds the dashboard to the chart" | quote }}
{{- end }}
