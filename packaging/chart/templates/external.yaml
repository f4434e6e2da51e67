{{- if (.Values.external).host }}
{{- $external := .Values.external }}
{{- range $id := until (int .Values.brokers) }}
---
# The address of one broker for clients outside of Kubernetes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "milepost.name" $ }}-external-{{ $id }}
  labels: {{- include "milepost.labels" $ | nindent 4 }}
  annotations: {{ toJson $external.annotations | replace "{id}" (toString $id) }}
spec:
  {{- include "milepost.ipFamilies" $ }}
  type: {{ $external.type }}
  {{- if eq $external.type "LoadBalancer" }}
  # Keeps the addresses of clients, and their traffic in the zone of the broker.
  externalTrafficPolicy: Local
  {{- end }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    {{- include "milepost.selector" $ | nindent 4 }}
    apps.kubernetes.io/pod-index: {{ quote $id }}
  ports:
    - {name: kafka, port: {{ $external.port }}, targetPort: external}
{{- end }}
{{- end }}
