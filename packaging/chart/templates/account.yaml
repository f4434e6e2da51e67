{{- $account := .Values.serviceAccount | default dict }}
{{- if dig "create" true $account }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account.name | default (include "milepost.name" .) | quote }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
  annotations: {{- merge dict ($account.annotations | default dict) (.Values.serviceAccountAnnotations | default dict) | toYaml | nindent 4 }}
{{- end }}
{{- if include "milepost.readsNode" . }}
{{- $role := printf "%s:%s:read-zone" .Release.Namespace (include "milepost.name" .) | quote }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "milepost.serviceAccount" . | quote }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
