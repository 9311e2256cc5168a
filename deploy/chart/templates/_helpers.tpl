{{/* Most templates take a list: the root context and "kbroker" or "zkserver". */}}

{{- define "duolog.name" -}}
{{ (first .).Release.Name }}-{{ last . }}
{{- end }}

{{/* Name of the headless Service in DNS. The names of the pods are below it. */}}
{{- define "duolog.domain" -}}
{{ include "duolog.name" . }}.{{ (first .).Release.Namespace }}.svc.{{ (first .).Values.clusterDomain }}
{{- end }}

{{- define "duolog.ensembleId" -}}
{{ .Values.zkserver.ensembleId | int64 | default (include "duolog.domain" (list . "zkserver") | adler32sum) }}
{{- end }}

{{- define "duolog.extraEnv" -}}
{{- range (get (first .).Values (last .)).extraEnv }}
  - {{ toJson . }}
{{- end }}
{{- end }}

{{- define "duolog.labels" -}}
app.kubernetes.io/name: duolog
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "duolog.metadata" -}}
name: {{ include "duolog.name" . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "duolog.labels" . | nindent 2 }}
{{- end }}

{{- define "duolog.fromField" -}}
valueFrom: {fieldRef: {fieldPath: {{ quote . }}}}
{{- end }}

{{- define "duolog.zkserver" -}}
{{- $members := list }}
{{- range $id := untilStep 1 (add1 (first .).Values.zkserver.replicas | int) 1 }}
{{- $members = append $members (printf "%d=%s-%d.%s:2888;2181" $id (include "duolog.name" $) $id (include "duolog.domain" $)) }}
{{- end -}}
command: [zkserver]
env:
  - name: ZKSERVER_SERVER_ID
    {{ include "duolog.fromField" "metadata.labels['apps.kubernetes.io/pod-index']" }}
  {{- if gt (len $members) 1 }}
  - {name: ZKSERVER_SERVERS, value: {{ join "," $members | quote }}}
  {{- end }}
  - {name: ZKSERVER_ENSEMBLE_ID, value: {{ include "duolog.ensembleId" (first .) | quote }}}
  - {name: ZKSERVER_HOST, value: 0.0.0.0}
  - {name: ZKSERVER_HTTP_HOST, value: 0.0.0.0}
  - {name: ZKSERVER_HTTP_PORT, value: "7000"}
  - {name: ZKSERVER_HTTP_COMMANDS, value: "false"}
  # The HTTP port has no login. The other ports keep the protection of settings.toml.
  - {name: ZKSERVER_INSECURE, value: "true"}
  {{- if (first .).Values.secure }}
  - {name: ZKSERVER_CONFIG, value: zkserver/settings.toml}
  {{- end }}
  {{- include "duolog.extraEnv" . }}
ports:
  - {name: clients, containerPort: 2181}
  - {name: peers, containerPort: 2888}
  - {name: http, containerPort: 7000}
readinessProbe:
  httpGet: {path: /ready, port: http}
  periodSeconds: 2
  timeoutSeconds: 5
{{- end }}

{{- define "duolog.kbroker" -}}
{{- $root := first . }}
{{- $own := $root.Values.kbroker }}
{{- $zkserver := list $root "zkserver" }}
{{- $zookeeper := list }}
{{- range $id := untilStep 1 (add1 $root.Values.zkserver.replicas | int) 1 }}
{{- $zookeeper = append $zookeeper (printf "%s-%d.%s:2181" (include "duolog.name" $zkserver) $id (include "duolog.domain" $zkserver)) }}
{{- end }}
{{- $settings := dict "default.replication.factor" (min 3 $own.replicas) }}
{{- $_ := set $settings "zookeeper.connection.timeout.ms" 600000 }}
{{- $protocol := ternary "SASL_SSL" "PLAINTEXT" $root.Values.secure -}}
command:
  - kbroker
  {{- range $name, $value := mergeOverwrite $settings $own.settings }}
  {{- if kindIs "map" $value }}
  {{- fail (printf "kbroker.settings.%s must not be a map: with --set, write each dot of a setting as \\." $name) }}
  {{- end }}
  {{- if kindIs "slice" $value }}
  {{- $value = join "," $value }}
  {{- end }}
  {{- /* YAML's numbers are floats here, which only toJson prints without an exponent. */}}
  - {{ printf "--override=%s=%s" $name (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
  {{- end }}
env:
  - name: POD_NAME
    {{ include "duolog.fromField" "metadata.name" }}
  - name: KBROKER_BROKER_ID
    {{ include "duolog.fromField" "metadata.labels['apps.kubernetes.io/pod-index']" }}
  {{- with $own.rackLabel }}
  - name: KBROKER_RACK
    {{ include "duolog.fromField" (printf "metadata.labels['%s']" .) }}
  {{- end }}
  - {name: KBROKER_ZOOKEEPER, value: {{ join "," $zookeeper | quote }}}
  - {name: KBROKER_LISTENERS, value: "{{ $protocol }}://0.0.0.0:9092"}
  - {name: KBROKER_ADVERTISED_HOST, value: "$(POD_NAME).{{ include "duolog.domain" . }}"}
  - {name: KBROKER_METRICS_HOST, value: 0.0.0.0}
  - {name: KBROKER_METRICS_PORT, value: "7071"}
  {{- if $root.Values.secure }}
  - {name: KBROKER_CONFIG, value: kbroker/settings.toml}
  {{- else }}
  - {name: KBROKER_INSECURE, value: "true"}
  {{- end }}
  {{- include "duolog.extraEnv" . }}
ports:
  - {name: clients, containerPort: 9092}
  - {name: http, containerPort: 7071}
# Rolling updates and the disruption budget wait for this probe. Clients do not depend on it.
readinessProbe:
  httpGet: {path: /in-sync, port: http}
  failureThreshold: 1
  periodSeconds: 2
  timeoutSeconds: 5
{{- end }}
