{{- if .Values.workers.enabled }}
{{- $name := include "horae.name" . }}
{{- $values := .Values.workers }}
{{- $settings := dict "join" (include "horae.url" .) "token_file" "token" "http" "0.0.0.0:8101" "slots" $values.slots }}
{{- $config := include "horae.config" (list . $values $settings) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-worker
  labels: {{- include "horae.labels" . | nindent 4 }}
data:
  worker.toml: | {{- trim $config | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-worker
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  {{- if not $values.autoscaling.enabled }}
  replicas: {{ $values.replicas }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "horae.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels:
        {{- include "horae.labels" . | nindent 8 }}
        app.kubernetes.io/component: worker
      annotations: {{ merge (dict "checksum/config" (sha256sum $config)) $values.podAnnotations | toJson }}
    spec:
      {{- include "horae.nodePod" (list . $values) | nindent 6 }}
      containers:
        - name: horae
          {{- include "horae.container" . | nindent 10 }}
          args: [worker, --config, /etc/horae/worker.toml]
          env: {{ toJson $values.env }}
          ports: [{name: http, containerPort: 8101}]
          {{- include "horae.probes" "http" | nindent 10 }}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/horae, readOnly: true}
            - {name: home, mountPath: /var/lib/horae}
            - {name: tmp, mountPath: /tmp}
            {{- range $values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 288  # 0440
            sources:
              - configMap: {name: {{ $name }}-worker}
              # The pod waits until the Job in tokens.yaml has written this key.
              - secret: {name: {{ $name }}-tokens, items: [{key: worker, path: token}]}
              {{- if .Values.tls.enabled }}
              - secret: {name: {{ include "horae.tlsSecret" . }}, items: [{key: ca.crt, path: tls/ca.crt}]}
              {{- end }}
        - {name: home, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- range $values.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
