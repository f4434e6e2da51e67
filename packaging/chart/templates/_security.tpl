{{- /* The names of Secrets, by their directory in /etc/milepost. */}}
{{- define "milepost.secrets" -}}
{{- range $directory, $values := dict "tls" .Values.tls "internal-tls" .Values.internalTls "users" .Values.users }}
{{- with ($values).secret }}
{{ $directory }}: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The settings for TLS and users, as environment variables. They override `config`, so unused values set none. */}}
{{- define "milepost.security" -}}
{{- if (.Values.tls).secret }}
- {name: MILEPOST_SSL_KEYSTORE_LOCATION, value: "/etc/milepost/tls/{{ .Values.tls.keystore }}"}
{{- with .Values.tls.clientAuth }}
- {name: MILEPOST_SSL_CLIENT_AUTH, value: {{ . }}}
- {name: MILEPOST_SSL_TRUSTSTORE_LOCATION, value: /etc/milepost/tls/ca.crt}
{{- end }}
{{- end }}
{{- if (.Values.console).login }}
- {name: MILEPOST_CONSOLE_LOGIN, value: "true"}
- {name: MILEPOST_CONSOLE_KEYSTORE, value: "/etc/milepost/tls/{{ .Values.tls.keystore }}"}
{{- end }}
{{- if .Values.monitoring.loginSecret }}
- {name: MILEPOST_METRICS_LOGIN, value: "true"}
{{- end }}
{{- if (.Values.internalTls).secret }}
- {name: MILEPOST_INTERNAL_TLS, value: {{ .Values.internalTls.mode | default "require" }}}
- {name: MILEPOST_INTERNAL_TLS_CA, value: /etc/milepost/internal-tls/ca.pem}
- {name: MILEPOST_INTERNAL_TLS_CERTIFICATE, value: /etc/milepost/internal-tls/broker-$(MILEPOST_BROKER_ID).pem}
- {name: MILEPOST_INTERNAL_TLS_KEY, value: /etc/milepost/internal-tls/broker-$(MILEPOST_BROKER_ID)-key.pem}
{{- end }}
{{- if (.Values.users).secret }}
- {name: MILEPOST_INITIAL_CREDENTIALS_FILE, value: /etc/milepost/users/users}
{{- end }}
{{- with (.Values.users).mechanisms }}
- {name: MILEPOST_SASL_ENABLED_MECHANISMS, value: {{ join "," . | quote }}}
{{- end }}
{{- with (.Values.users).superUsers }}
- {name: MILEPOST_SUPER_USERS, value: {{ join ";" . | replace "$" "$$" | quote }}}
{{- end }}
{{- with (.Values.users).authorizer }}
- {name: MILEPOST_AUTHORIZER, value: {{ quote . }}}
{{- end }}
{{- end }}

{{- /* The credentials of Prometheus. It connects to the addresses of pods, which the certificate does not have. */}}
{{- define "milepost.scrapeLogin" -}}
{{- $secret := quote .Values.monitoring.loginSecret -}}
basicAuth:
  username: {name: {{ $secret }}, key: username}
  password: {name: {{ $secret }}, key: password}
tlsConfig:
  ca: {secret: {name: {{ $secret }}, key: ca.crt}}
  serverName: {{ include "milepost.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}
