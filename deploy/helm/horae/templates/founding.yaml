{{- $name := include "horae.name" . }}
{{- $founded := printf "%s-founded" $name }}
# Members with empty volumes may found a cluster until the Job below has seen one, and created the ConfigMap
# {{ $founded }}. That is not part of the release, so it outlasts `helm uninstall` and needs no `lookup`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-new
  labels: {{- include "horae.labels" . | nindent 4 }}
data:
  HORAE_BOOTSTRAP: {{ dig "bootstrap" true .Values.members.settings | quote }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $founded }}
  labels: {{- include "horae.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $founded }}
  labels: {{- include "horae.labels" . | nindent 4 }}
rules: [{apiGroups: [""], resources: [configmaps], resourceNames: [{{ $founded }}], verbs: [create, patch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $founded }}
  labels: {{- include "horae.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $founded }}}
subjects: [{kind: ServiceAccount, name: {{ $founded }}, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $founded }}-{{ include "horae.jobSuffix" . }}
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  template:
    spec:
      {{- include "horae.pod" (list . .Values.members) | nindent 6 }}
      serviceAccountName: {{ $founded }}
      restartPolicy: OnFailure
      containers:
        - name: record-founding
          {{- include "horae.container" . | nindent 10 }}
          command: [python, -I, -c, {{ .Files.Get "files/record_founding.py" | toJson }}]
          args: [{{ $founded }}, {{ include "horae.url" . | quote }}]
          resources: {{ toJson .Values.workers.resources }}
