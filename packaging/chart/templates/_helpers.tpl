{{- define "milepost.name" -}}
{{ if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains .Chart.Name .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-{{ .Chart.Name }}{{ end }}
{{- end }}

{{- define "milepost.serviceAccount" -}}
{{ (.Values.pod).serviceAccountName | default (.Values.serviceAccount).name | default (include "milepost.name" .) }}
{{- end }}

{{- /* Not empty if pods lack the label with their zone. In 1.33, the feature gate sets a label with another name. */}}
{{- define "milepost.readsNode" -}}
{{ if semverCompare (.Values.podTopologyLabels | default false | ternary "<1.34.0-0" "<1.35.0-0") .Capabilities.KubeVersion.Version }}true{{ end }}
{{- end }}

{{- define "milepost.ipFamilies" }}
{{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
{{- end }}
{{- end }}

{{- /* Labels that select all brokers of this release. */}}
{{- define "milepost.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "milepost.labels" -}}
{{ include "milepost.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* The ports for clients as JSON, by the name of the listener: one for each protocol, and one for each zone. */}}
{{- define "milepost.ports" -}}
{{- $ports := deepCopy .Values.listeners }}
{{- range $index, $_ := .Values.zones }}
{{- $_ := set $ports (printf "ZONE%d" $index) (add 9100 $index) }}
{{- end }}
{{- toJson $ports }}
{{- end }}

{{- /* The settings of the listeners, as environment variables. */}}
{{- define "milepost.listeners" -}}
{{- $host := printf "%s-broker-$(MILEPOST_BROKER_ID).%s.svc" (include "milepost.name" .) .Release.Namespace }}
{{- $listen := list }}{{ $advertise := list }}{{ $protocols := list }}{{ $zones := list }}
{{- range $name, $port := include "milepost.ports" . | fromJson }}
{{- $listen = append $listen (printf "%s://:%v" $name $port) }}
{{- $advertise = append $advertise (printf "%s://%s:%v" $name $host $port) }}
{{- end }}
{{- with (.Values.external).host }}
{{- $listen = append $listen "EXTERNAL://:9392" }}
{{- $advertise = append $advertise (printf "EXTERNAL://%s:%v" (replace "{id}" "$(MILEPOST_BROKER_ID)" .) $.Values.external.port) }}
{{- $protocols = append $protocols (printf "EXTERNAL:%s" $.Values.external.protocol) }}
{{- end }}
{{- range $index, $zone := .Values.zones }}
{{- $protocols = append $protocols (printf "ZONE%d:%s" $index $.Values.zoneProtocol) }}
{{- $zones = append $zones (printf "ZONE%d:%s" $index $zone) }}
{{- end -}}
- name: MILEPOST_LISTENERS
  value: {{ join "," $listen }}
- name: MILEPOST_ADVERTISED_LISTENERS
  value: {{ join "," $advertise }}
{{- if $protocols }}
- name: MILEPOST_LISTENER_SECURITY_PROTOCOL_MAP
  value: {{ join "," $protocols }}
{{- end }}
{{- if $zones }}
- name: MILEPOST_LISTENER_ZONES
  value: {{ join "," $zones }}
{{- end }}
{{- end }}

{{- /* The domain of the pods' names. */}}
{{- define "milepost.domain" -}}
{{ include "milepost.name" . }}-brokers.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* Internal addresses of the first three brokers. Adding more brokers then restarts none. */}}
{{- define "milepost.seeds" -}}
{{- range $id := until (min 3 .Values.brokers | int) }}
{{- if $id }},{{ end }}{{ include "milepost.name" $ }}-{{ $id }}.{{ include "milepost.domain" $ }}:9192
{{- end }}
{{- end }}

{{- define "milepost.check" -}}
{{- if not .Values.store }}
{{- fail "set `store` to a bucket, for example: --set 'store=s3://my-bucket/kafka?region=eu-west-1'" }}
{{- end }}
{{- with (.Values.external).host }}
{{- if not (contains "{id}" .) }}
{{- fail "each broker needs its own name: write `external.host` with {id}, as kafka-{id}.example.org" }}
{{- end }}
{{- end }}
{{- if and (.Values.tls).clientAuth (not .Values.tls.secret) }}
{{- fail "`tls.clientAuth` needs `tls.secret`" }}
{{- end }}
{{- $hasOwnTls := print .Values.config (toJson .Values.env) | lower | contains "internal_tls" }}
{{- if and (eq ((.Values.users).authorizer | default "") "acl") (not $hasOwnTls) }}
{{- $tls := .Values.internalTls | default dict }}
{{- if or (and $tls.secret (ne ($tls.mode | default "require") "require")) (and (not $tls.secret) (gt (int .Values.brokers) 1)) }}
{{- fail "`users.authorizer: acl` needs `internalTls.secret` with the mode `require`, because ACLs do not apply on the internal port" }}
{{- end }}
{{- end }}
{{- if and (.Values.console).login (not (.Values.tls).secret) }}
{{- fail "`console.login` needs `tls.secret`" }}
{{- end }}
{{- if and .Values.monitoring.loginSecret (not (.Values.console).login) }}
{{- fail "`monitoring.loginSecret` needs `console.login`" }}
{{- end }}
{{- if and .Values.zones (not (hasKey .Values.listeners .Values.zoneProtocol)) }}
{{- fail "set `zoneProtocol` to one of `listeners`" }}
{{- end }}
{{- if and .Release.IsUpgrade (not .Values.upgradeUnready) }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "milepost.name" .) }}
{{- if lt (int .status.readyReplicas) (int .spec.replicas) }}
{{- fail "a broker is not ready, and an upgrade could stop a second one: wait, or use --set upgradeUnready=true" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
