{{- $name := include "milepost.name" . }}
# Names of the pods. Brokers need them before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels:
    {{- include "milepost.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "milepost.selector" . | nindent 4 }}
  ports:
    - name: internal
      port: 9192
{{- /* Bootstrap addresses for clients: one for all zones, and one for each. */}}
{{- range $zone := prepend (compact .Values.zones) "" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}{{ with $zone }}-{{ . }}{{ end }}
  labels:
    {{- include "milepost.labels" $ | nindent 4 }}
spec:
  selector:
    {{- include "milepost.selector" $ | nindent 4 }}
    {{- with $zone }}
    milepost/zone: {{ . | quote }}
    {{- end }}
  ports:
    {{- range $protocol, $port := $.Values.listeners }}
    - name: {{ $protocol | lower | replace "_" "-" }}
      port: {{ $port }}
    {{- end }}
{{- end }}
