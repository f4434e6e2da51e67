{{- include "milepost.check" . }}
{{- $name := include "milepost.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-brokers
  replicas: {{ .Values.brokers }}
  # A restarted broker is not ready without a majority of the others, and a restored one waits for all.
  # Upgrades still restart one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "milepost.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "milepost.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{ merge (dict "checksum/config" (sha256sum .Values.config)) (.Values.podAnnotations | default dict) | toJson }}
    spec: {{- include "milepost.pod" . | nindent 6 }}
  {{- if not .Values.disk.ephemeral }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.disk.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.disk.size }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
data:
  milepost.toml: {{ .Values.config | trimPrefix "\ufeff" | quote }}
---
# At most one broker is stopped at a time when Kubernetes nodes are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "milepost.selector" . | nindent 6 }}
