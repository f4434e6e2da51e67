{{- /* The spec of the pods, merged with the value `pod`. */}}
{{- define "milepost.pod" -}}
{{- $own := include "milepost.ownPod" . | fromYaml }}
{{- with $own.Error }}{{ fail . }}{{ end }}
{{- $added := .Values.pod | default dict }}
{{- $pod := mergeOverwrite (deepCopy $own) (deepCopy $added) }}
{{- range $key, $items := pick $own "containers" "initContainers" "volumes" }}
{{- $_ := set $pod $key (concat $items (get $added $key | default list)) }}
{{- end }}
{{- with .Values.zones }}
{{- $zones := dict "key" "topology.kubernetes.io/zone" "operator" "In" "values" . }}
{{- $terms := ((($pod.affinity).nodeAffinity).requiredDuringSchedulingIgnoredDuringExecution).nodeSelectorTerms | default (list dict) }}
{{- /* A node has to match only one term, so each needs the zones. */}}
{{- range $terms }}
{{- $_ := set . "matchExpressions" (append (.matchExpressions | default list) $zones) }}
{{- end }}
{{- $required := dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms) }}
{{- $pod = mergeOverwrite $pod (dict "affinity" (dict "nodeAffinity" $required)) }}
{{- end }}
{{- toYaml $pod }}
{{- end }}

{{- define "milepost.ownPod" -}}
{{- $name := include "milepost.name" . }}
{{- $readsNode := include "milepost.readsNode" . }}
{{- $secrets := include "milepost.secrets" . | fromYaml -}}
serviceAccountName: {{ include "milepost.serviceAccount" . | quote }}
automountServiceAccountToken: false
# Variables such as MILEPOST_SERVICE_HOST would look like settings.
enableServiceLinks: false
terminationGracePeriodSeconds: 90
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    minDomains: {{ len .Values.zones | default 3 }}
    whenUnsatisfiable: DoNotSchedule
    labelSelector:
      matchLabels: {{- include "milepost.selector" . | nindent 8 }}
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "milepost.selector" . | nindent 8 }}
{{- if $readsNode }}
initContainers:
  - name: zone
    image: {{ .Values.zoneImage | required "set `zoneImage`" | quote }}
    command: [sh, -c, {{ .Files.Get "read_zone.sh" | quote }}]
    env:
      - name: NODE_NAME
        valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
    terminationMessagePolicy: FallbackToLogsOnError
    # Those of the broker, so that the pod keeps its QoS class.
    resources: {{- toYaml .Values.resources | nindent 6 }}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
    volumeMounts:
      - {name: config, mountPath: /etc/milepost/config}
      - {name: api-access, mountPath: /etc/milepost/api}
      - {name: zone, mountPath: /etc/milepost/zone}
{{- end }}
containers:
  - name: milepost
    image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
    env:
      - name: POD_NAME
        valueFrom: {fieldRef: {fieldPath: metadata.name}}
      - name: MILEPOST_BROKER_ID
        valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
      {{- if $readsNode }}
      - name: MILEPOST_CONFIG
        value: /etc/milepost/zone/milepost.toml
      {{- else }}
      - name: MILEPOST_ZONE
        valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
      {{- end }}
      - name: MILEPOST_STORE
        value: {{ .Values.store | quote }}
      {{- include "milepost.listeners" . | nindent 6 }}
      - name: MILEPOST_INTERNAL_LISTEN
        value: ":9192"
      - name: MILEPOST_INTERNAL_ADVERTISE
        value: $(POD_NAME).{{ include "milepost.domain" . }}:9192
      - name: MILEPOST_SEEDS
        value: {{ include "milepost.seeds" . }}
      - name: MILEPOST_METRICS_LISTEN
        value: ":9292"
      - name: MILEPOST_DATA_DIR
        value: /var/lib/milepost
      # Clients move to other brokers in this time. Afterwards, connections to the address of the pod would hang.
      - name: MILEPOST_EXIT_DELAY
        value: 5s
      {{- if .Values.disk.ephemeral }}
      - name: MILEPOST_AUTO_RESTORE
        value: "true"
      {{- end }}
      {{- if .Values.archiveKeySecret }}
      - name: MILEPOST_ARCHIVE_KEY_FILE
        value: /etc/milepost/archive/keys
      {{- end }}
      {{- include "milepost.security" . | nindent 6 }}
      {{- with .Values.env }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
    {{- with .Values.credentialsSecret }}
    envFrom:
      - secretRef: {name: {{ quote . }}}
    {{- end }}
    ports:
      {{- range $listener, $port := include "milepost.ports" . | fromJson }}
      - {name: {{ $listener | lower | replace "_" "-" }}, containerPort: {{ $port }}}
      {{- end }}
      {{- if (.Values.external).host }}
      - {name: external, containerPort: 9392}
      {{- end }}
      - {name: internal, containerPort: 9192}
      - {name: http, containerPort: 9292}
    # /live depends neither on the bucket nor on other brokers.
    livenessProbe:
      httpGet: {path: /live, port: http}
      timeoutSeconds: 5
      failureThreshold: 6
    readinessProbe:
      httpGet: {path: /ready, port: http}
      periodSeconds: 2
      timeoutSeconds: 2
    terminationMessagePolicy: FallbackToLogsOnError
    resources: {{- toYaml .Values.resources | nindent 6 }}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
    volumeMounts:
      - {name: data, mountPath: /var/lib/milepost}
      - {name: config, mountPath: /etc/milepost/milepost.toml, subPath: milepost.toml}
      {{- if .Values.archiveKeySecret }}
      - {name: archive-key, mountPath: /etc/milepost/archive, readOnly: true}
      {{- end }}
      {{- range $volume, $_ := $secrets }}
      - {name: milepost-{{ $volume }}, mountPath: /etc/milepost/{{ $volume }}, readOnly: true}
      {{- end }}
      {{- if $readsNode }}
      - {name: zone, mountPath: /etc/milepost/zone, readOnly: true}
      {{- end }}
      {{- with .Values.volumeMounts }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
volumes:
  - {name: config, configMap: {name: {{ $name }}}}
  {{- if .Values.disk.ephemeral }}
  - {name: data, emptyDir: {sizeLimit: {{ .Values.disk.size }}}}
  {{- end }}
  {{- with .Values.archiveKeySecret }}
  # Mode 0440: the broker refuses a file that other users can read.
  - {name: archive-key, secret: {secretName: {{ quote . }}, defaultMode: 288}}
  {{- end }}
  {{- range $volume, $secret := $secrets }}
  - {name: milepost-{{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 288}}
  {{- end }}
  {{- if $readsNode }}
  - {name: zone, emptyDir: {}}
  - name: api-access
    projected:
      sources:
        - serviceAccountToken: {path: token, expirationSeconds: 600}
        - configMap: {name: kube-root-ca.crt}
  {{- end }}
  {{- with .Values.volumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
