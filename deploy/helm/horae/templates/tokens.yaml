{{- if .Values.workers.enabled }}
{{- $name := printf "%s-tokens" (include "horae.name" .) }}
# Only a running cluster can issue tokens, so the Job below fills this Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
rules: [{apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}], verbs: [get, patch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
# This is not a hook: `helm install --wait` would wait for the workers first.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ include "horae.jobSuffix" . }}
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  template:
    spec:
      {{- include "horae.pod" (list . .Values.members) | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: OnFailure
      containers:
        - name: create-tokens
          {{- include "horae.container" . | nindent 10 }}
          command: [python, -I, -c, {{ .Files.Get "files/create_tokens.py" | toJson }}]
          args: [{{ $name }}, worker{{ if .Values.workers.autoscaling.enabled }}, viewer{{ end }}]
          env:
            - {name: HORAE_URL, value: {{ include "horae.url" . | quote }}}
            - {name: HORAE_CLUSTER_SECRET_FILE, value: /etc/horae/secret}
            {{- if .Values.tls.enabled }}
            - {name: HORAE_CACERT, value: /etc/horae/ca.crt}
            {{- end }}
          resources: {{ toJson .Values.workers.resources }}
          volumeMounts: [{name: secrets, mountPath: /etc/horae, readOnly: true}]
      volumes:
        - name: secrets
          projected:
            sources:
              - secret: {name: {{ include "horae.secret" . }}, items: [{key: secret, path: secret}]}
              {{- if .Values.tls.enabled }}
              - secret: {name: {{ include "horae.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}
              {{- end }}
{{- end }}
