{{- $name := include "milepost.name" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "milepost.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "milepost.labels" . | nindent 4 }}
data:
  milepost.toml: {{ .Values.config | quote }}
---
# At most one broker is stopped at a time when Kubernetes nodes are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "milepost.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "milepost.selector" . | nindent 6 }}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "milepost.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "milepost.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range .Values.listeners }}
        - port: {{ . }}
        {{- end }}
        - port: 9292
    - from:
        - podSelector:
            matchLabels:
              {{- include "milepost.selector" . | nindent 14 }}
{{- end }}
{{- if .Values.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "milepost.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "milepost.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
{{- end }}
