{{- $name := include "milepost.name" . -}}
# Names of the pods, for other brokers. They need them before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels: {{- include "milepost.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "milepost.selector" . | nindent 4 }}
  ports:
    - {name: internal, port: 9192}
---
# The bootstrap address of clients, and the console.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
spec:
  {{- include "milepost.ipFamilies" $ }}
  selector: {{- include "milepost.selector" . | nindent 4 }}
  ports:
    {{- range $protocol, $port := .Values.listeners }}
    - {name: {{ $protocol | lower | replace "_" "-" }}, port: {{ $port }}}
    {{- end }}
    - {name: http, port: 9292}
---
# The console. Without a quorum no broker is ready, and the Service above has no pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
  labels: {{- include "milepost.labels" . | nindent 4 }}
spec:
  {{- include "milepost.ipFamilies" $ }}
  publishNotReadyAddresses: true
  selector: {{- include "milepost.selector" . | nindent 4 }}
  {{- if (.Values.console).login }}
  # A login is valid at one broker.
  sessionAffinity: ClientIP
  {{- end }}
  ports:
    - {name: http, port: 9292}
{{- range $id := until (int .Values.brokers) }}
---
# The address of one broker for clients. Unlike the name and address of its pod, it stays during a restart.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-broker-{{ $id }}
  labels: {{- include "milepost.labels" $ | nindent 4 }}
spec:
  {{- include "milepost.ipFamilies" $ }}
  publishNotReadyAddresses: true
  selector:
    {{- include "milepost.selector" $ | nindent 4 }}
    apps.kubernetes.io/pod-index: {{ quote $id }}
  ports:
    {{- range $listener, $port := include "milepost.ports" $ | fromJson }}
    - {name: {{ $listener | lower | replace "_" "-" }}, port: {{ $port }}}
    {{- end }}
{{- end }}
{{- range $index, $zone := .Values.zones }}
---
# The bootstrap address of the clients in one zone. Every broker has their listener, so the zone's own ones can be down.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $zone }}
  labels: {{- include "milepost.labels" $ | nindent 4 }}
spec:
  {{- include "milepost.ipFamilies" $ }}
  selector: {{- include "milepost.selector" $ | nindent 4 }}
  ports:
    - {name: kafka, port: {{ get $.Values.listeners $.Values.zoneProtocol }}, targetPort: zone{{ $index }}}
{{- end }}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "milepost.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "milepost.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range include "milepost.ports" . | fromJson }}
        - port: {{ . }}
        {{- end }}
        - port: 9292
        {{- if (.Values.external).host }}
        - port: 9392
        {{- end }}
    - from:
        - podSelector:
            matchLabels: {{- include "milepost.selector" . | nindent 14 }}
{{- end }}
