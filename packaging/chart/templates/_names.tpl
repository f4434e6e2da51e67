{{- define "milepost.name" -}}
{{ if contains .Chart.Name .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-{{ .Chart.Name }}{{ end }}
{{- end }}

{{- /* Labels that select all brokers of this release. */}}
{{- define "milepost.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "milepost.labels" -}}
{{ include "milepost.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* The domain of the pods' names. */}}
{{- define "milepost.domain" -}}
{{ include "milepost.name" . }}-brokers.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* Internal addresses of the first broker of each zone. */}}
{{- define "milepost.seeds" -}}
{{- $seeds := list }}
{{- range $index, $zone := .Values.zones }}
{{- if $zone }}
{{- $pod := printf "%s-%s-%d" (include "milepost.name" $) $zone (mul 100 (add1 $index)) }}
{{- $seeds = append $seeds (printf "%s.%s:9192" $pod (include "milepost.domain" $)) }}
{{- end }}
{{- end }}
{{- join "," $seeds }}
{{- end }}

{{- /* Addresses of the listeners at a host, as PLAINTEXT://host:9092. */}}
{{- define "milepost.listeners" -}}
{{- $listeners := list }}
{{- range $protocol, $port := .listeners }}
{{- $listeners = append $listeners (printf "%s://%s:%d" $protocol $.host (int $port)) }}
{{- end }}
{{- join "," $listeners }}
{{- end }}
