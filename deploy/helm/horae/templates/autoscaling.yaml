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
    {{- end }}
{{- end }}
