{{/* The prefix of all object names. It is short enough for the longest suffix to fit into 63 characters. */}}
{{- define "horae.name" -}}
{{ ternary .Release.Name (printf "%s-horae" .Release.Name) (contains "horae" .Release.Name) | trunc 45 | trimSuffix "-" }}
{{- end }}

{{- define "horae.selector" -}}
app.kubernetes.io/name: horae
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "horae.labels" -}}
{{ include "horae.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* A Job is immutable, so its name changes with the release. */}}
{{- define "horae.jobSuffix" -}}
{{ list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 8 }}
{{- end }}

{{- define "horae.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "horae.secret" -}}
{{ .Values.existingSecret | default (include "horae.name" .) }}
{{- end }}

{{- define "horae.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "horae.name" .)) }}
{{- end }}

{{/* The domain under which each member's pod has a DNS name. */}}
{{- define "horae.domain" -}}
{{ include "horae.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "horae.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The URL of the client Service. */}}
{{- define "horae.url" -}}
{{ include "horae.scheme" . }}://{{ include "horae.name" . }}.{{ .Release.Namespace }}.svc:8101
{{- end }}

{{/* A TOML file with the settings of a member or worker. Takes the root context, its values and its own settings. */}}
{{- define "horae.config" -}}
{{- $root := index . 0 }}{{ $values := index . 1 }}
{{- $settings := dict "log_format" "json" "insecure" (not $root.Values.tls.enabled) "shutdown_timeout" $values.shutdownTimeoutSeconds }}
{{- if $root.Values.tls.enabled }}{{ $_ := set $settings "tls_ca" "/etc/horae/tls/ca.crt" }}{{ end }}
{{- if $root.Values.kubernetes.namespaces }}{{ $_ := set $settings "kubernetes" true }}{{ end }}
{{- if not $values.settings.public_url }}{{ $_ := set $settings "callback_url" (include "horae.url" $root) }}{{ end }}
{{- /* Commands cannot outlive their pod. */}}
{{- if $values.settings.allow_commands }}{{ $_ := set $settings "stop_attempts_on_exit" true }}{{ end }}
{{- range $key, $value := mergeOverwrite $settings (index . 2) $values.settings }}
{{- if kindIs "map" $value }}
{{- range $name, $item := $value }}
{{ $key }}.{{ toJson $name }} = {{ toString $item | toJson }}
{{- end }}
{{- else }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all pods share. Takes the root context and the values of members or workers. */}}
{{- define "horae.pod" -}}
{{- $root := index . 0 }}{{ $values := index . 1 -}}
# Service links would add HORAE_* variables, which Horae reads as settings.
enableServiceLinks: false
securityContext: {{ toJson $root.Values.podSecurityContext }}
imagePullSecrets: {{ toJson $root.Values.image.pullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
{{- end }}

{{/* The fields that the pods of members and workers share. Takes the same arguments. */}}
{{- define "horae.nodePod" -}}
{{- $root := index . 0 }}{{ $values := index . 1 -}}
{{ include "horae.pod" . }}
serviceAccountName: {{ include "horae.name" $root }}
automountServiceAccountToken: {{ not (empty $root.Values.kubernetes.namespaces) }}
# The pause container becomes process 1 and reaps the orphans of commands.
shareProcessNamespace: true
# A command gets the timeout once to finish, and again for its kill_grace_s.
terminationGracePeriodSeconds: {{ add (mul 2 $values.shutdownTimeoutSeconds) ($values.stopDelaySeconds | default 0) 20 }}
topologySpreadConstraints: {{ toJson $values.topologySpreadConstraints }}
priorityClassName: {{ quote $values.priorityClassName }}
{{- end }}

{{- define "horae.container" -}}
image: {{ include "horae.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
{{- end }}

{{/* Probes for the port `http`. Takes the scheme. /healthz succeeds without a quorum, so an outage restarts nothing. */}}
{{- define "horae.probes" -}}
startupProbe:
  httpGet: {path: /healthz, port: http, scheme: {{ upper . }}}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 900
readinessProbe:
  httpGet: {path: /readyz, port: http, scheme: {{ upper . }}}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 3
livenessProbe:
  httpGet: {path: /healthz, port: http, scheme: {{ upper . }}}
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
{{- end }}
