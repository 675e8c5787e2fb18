apiVersion: v1
kind: Service
metadata:
  name: {{ include "horae.name" . }}
  labels: {{- include "horae.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "horae.selector" . | nindent 4 }}
    app.kubernetes.io/component: member
  ports:
    - {name: {{ include "horae.scheme" . }}, port: 8101, targetPort: http}
    {{- if .Values.grpc.enabled }}
    - {name: grpc, port: 9101, targetPort: grpc}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "horae.name" . }}-members
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A member is ready only with a quorum, so members must find each other before that.
  publishNotReadyAddresses: true
  selector:
    {{- include "horae.selector" . | nindent 4 }}
    app.kubernetes.io/component: member
  ports:
    - {name: {{ include "horae.scheme" . }}, port: 8101, targetPort: http}
    - {name: raft, port: 7101, targetPort: raft}
