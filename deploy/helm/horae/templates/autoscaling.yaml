{{- if and .Values.workers.enabled .Values.workers.autoscaling.enabled }}
{{- $name := include "horae.name" . }}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}-worker
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {name: {{ $name }}-worker}
  minReplicaCount: {{ .Values.workers.autoscaling.minReplicas }}
  maxReplicaCount: {{ .Values.workers.autoscaling.maxReplicas }}
  triggers:
    - type: metrics-api
      metricType: AverageValue
      metadata:
        url: {{ include "horae.url" . }}/metrics
        format: prometheus
        # The queue alone is empty whenever the workers keep up, which would remove busy workers.
        valueLocation: horae_runs_outstanding
        targetValue: {{ int .Values.workers.slots | quote }}
        authMode: bearer
        {{- if .Values.tls.enabled }}
        # KEDA 2.18 and later read this instead, and use the CA only in tls mode.
        authModes: bearer,tls
        {{- end }}
      authenticationRef: {name: {{ $name }}-worker}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: {{ $name }}-worker
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  secretTargetRef:
    - {parameter: token, name: {{ $name }}-tokens, key: viewer}
    {{- if .Values.tls.enabled }}
    - {parameter: ca, name: {{ include "horae.tlsSecret" . }}, key: ca.crt}
    - {parameter: cert, name: {{ $name }}-keda, key: tls.crt}
    - {parameter: key, name: {{ $name }}-keda, key: tls.key}
---
# KEDA's tls mode needs a client certificate. The API asks for none, so this one proves nothing and may change.
{{- $client := genSelfSignedCert "keda" nil nil 3650 }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-keda
  labels: {{- include "horae.labels" . | nindent 4 }}
data:
  tls.crt: {{ $client.Cert | b64enc }}
  tls.key: {{ $client.Key | b64enc }}
    {{- end }}
{{- end }}
