{{- if not .Values.store }}
{{- fail "set `store` to a bucket, for example: --set 'store=s3://my-bucket/kafka?region=eu-west-1'" }}
{{- end }}
{{- if not (compact .Values.zones) }}
{{- fail "set `zones` to those of your nodes, for example: --set 'zones={eu-west-1a,eu-west-1b,eu-west-1c}'" }}
{{- end }}
{{- $name := include "milepost.name" . }}
{{- $domain := include "milepost.domain" . }}
{{- $listen := dict "listeners" .Values.listeners "host" "0.0.0.0" }}
{{- $advertise := dict "listeners" .Values.listeners "host" (printf "$(POD_NAME).%s" $domain) }}
{{- range $index, $zone := .Values.zones }}
{{- if $zone }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $zone }}
  labels:
    {{- include "milepost.labels" $ | nindent 4 }}
    milepost/zone: {{ $zone | quote }}
spec:
  serviceName: {{ $name }}-brokers
  replicas: {{ $.Values.brokersPerZone }}
  ordinals:
    start: {{ mul 100 (add1 $index) }}
  podManagementPolicy: Parallel
  # Otherwise, an upgrade would restart a broker in each zone at the same time. See the notes after an installation.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      {{- include "milepost.selector" $ | nindent 6 }}
      milepost/zone: {{ $zone | quote }}
  template:
    metadata:
      labels:
        {{- include "milepost.labels" $ | nindent 8 }}
        milepost/zone: {{ $zone | quote }}
      annotations:
        checksum/config: {{ $.Values.config | sha256sum }}
    spec:
      serviceAccountName: {{ $name }}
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
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - key: topology.kubernetes.io/zone
                    operator: In
                    values: [{{ $zone | quote }}]
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "milepost.selector" $ | nindent 14 }}
      containers:
        - name: milepost
          image: "{{ $.Values.image.repository }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}"
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: MILEPOST_BROKER_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: MILEPOST_ZONE
              value: {{ $zone | quote }}
            - name: MILEPOST_STORE
              value: {{ $.Values.store | quote }}
            - name: MILEPOST_LISTENERS
              value: {{ include "milepost.listeners" $listen }}
            - name: MILEPOST_ADVERTISED_LISTENERS
              value: {{ include "milepost.listeners" $advertise }}
            - name: MILEPOST_INTERNAL_LISTEN
              value: 0.0.0.0:9192
            - name: MILEPOST_INTERNAL_ADVERTISE
              value: $(POD_NAME).{{ $domain }}:9192
            - name: MILEPOST_SEEDS
              value: {{ include "milepost.seeds" $ }}
            - name: MILEPOST_METRICS_LISTEN
              value: 0.0.0.0:9292
            - name: MILEPOST_DATA_DIR
              value: /var/lib/milepost
            {{- with $.Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $.Values.credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ . }}
          {{- end }}
          ports:
            {{- range $protocol, $port := $.Values.listeners }}
            - name: {{ $protocol | lower | replace "_" "-" }}
              containerPort: {{ $port }}
            {{- end }}
            - name: internal
              containerPort: 9192
            - name: metrics
              containerPort: 9292
          # There is no liveness probe. A broker that fails exits, and whether it is ready depends on other brokers.
          readinessProbe:
            httpGet:
              path: /ready
              port: metrics
            periodSeconds: 2
          resources:
            {{- toYaml $.Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/milepost
            - name: config
              mountPath: /etc/milepost/milepost.toml
              subPath: milepost.toml
            {{- with $.Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
        {{- with $.Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $.Values.pod }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.disk.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.disk.size }}
{{- end }}
{{- end }}
