{{- $name := include "horae.name" . }}
{{- if not .Values.existingSecret }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $data }}
{{- $id := randAlphaNum 26 | upper }}
{{- $token := printf "hor_%s_%s" $id (randAlphaNum 43) }}
{{- $digest := printf "%s:%s" $id (sha256sum $token) }}
{{- $data = dict "secret" (randAlphaNum 43 | b64enc) "admin-token" (b64enc $token) "first-token-digest" (b64enc $digest) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and are useless without the cluster secret.
    helm.sh/resource-policy: keep
data: {{ toJson $data }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $names := list (printf "*.%s" (include "horae.domain" .)) "localhost" $name (trimSuffix ".svc" $service) $service }}
{{- $names = concat $names (list (printf "%s.%s" $service .Values.clusterDomain)) .Values.tls.extraNames }}
{{- $old := lookup "v1" "Secret" .Release.Namespace (include "horae.tlsSecret" .) }}
{{- $data := $old.data | default dict }}
{{- if ne (dig "metadata" "annotations" "horae/names" "" $old) (join "," $names) }}
{{- $ca := "" }}
{{- if hasKey $data "ca.key" }}
{{- $ca = buildCustomCert (get $data "ca.crt") (get $data "ca.key") }}
{{- else }}
{{- $ca = genCA (printf "%s CA" $name) 3650 }}
{{- end }}
{{- $cert := genSignedCert $name (list "127.0.0.1") $names 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "ca.key" (b64enc $ca.Key) "tls.crt" (b64enc $cert.Cert) "tls.key" (b64enc $cert.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ include "horae.tlsSecret" . }}
  labels: {{- include "horae.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    horae/names: {{ join "," $names | quote }}
data: {{ toJson $data }}
{{- end }}
