{{- $name := include "horae.name" . }}
{{- $values := .Values.members }}
{{- $current := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) | int }}
{{- if and (lt (int $values.replicas) $current) (not $values.removed) }}
{{- fail "members.replicas: deleting members can cost the quorum; run `horae cluster remove` for each one first, then set members.removed=true" }}
{{- end }}
{{- $peers := dict }}
{{- range until (int $values.replicas) }}
{{- $_ := set $peers (printf "%s-%d" $name .) (printf "%s-%d.%s:7101" $name . (include "horae.domain" $)) }}
{{- end }}
{{- $settings := dict "http" "0.0.0.0:8101" "raft" "0.0.0.0:7101" "peers" $peers "auth" "tokens" }}
{{- $_ := merge $settings (dict "data_dir" "/var/lib/horae/data" "cluster_secret_file" "/etc/horae/keys/secret") }}
{{- if .Values.tls.enabled }}
{{- $_ := merge $settings (dict "tls_cert" "tls/tls.crt" "tls_key" "tls/tls.key") }}
{{- $_ := merge $settings (dict "raft_tls_cert" "tls/tls.crt" "raft_tls_key" "tls/tls.key" "raft_tls_ca" "tls/ca.crt") }}
{{- end }}
{{- if .Values.grpc.enabled }}{{ $_ := set $settings "grpc_listen" "0.0.0.0:9101" }}{{ end }}
{{- $config := include "horae.config" (list . $values $settings) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
data:
  horae.toml: | {{- trim $config | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ $values.replicas }}
  # No member is ready before the others have started. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "horae.selector" . | nindent 6 }}
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        {{- include "horae.labels" . | nindent 8 }}
        app.kubernetes.io/component: member
      annotations: {{ merge (dict "checksum/config" (sha256sum $config)) $values.podAnnotations | toJson }}
    spec:
      {{- include "horae.nodePod" (list . $values) | nindent 6 }}
      {{- $selector := include "horae.selector" . | fromYaml | merge (dict "app.kubernetes.io/component" "member") }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
      affinity:
        podAntiAffinity:
          {{- if eq $values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      containers:
        - name: horae
          {{- include "horae.container" . | nindent 10 }}
          args: [serve, --config, /etc/horae/horae.toml]
          # The last source wins, so HORAE_BOOTSTRAP is true only until the cluster exists. See founding.yaml.
          envFrom:
            - configMapRef: {name: {{ $name }}-new}
            - configMapRef: {name: {{ $name }}-founded, optional: true}
          env:
            - name: HORAE_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: HORAE_FIRST_TOKEN_DIGEST
              valueFrom: {secretKeyRef: {name: {{ include "horae.secret" . }}, key: first-token-digest, optional: true}}
            {{- if $values.holdClusterVersion }}
            - {name: HORAE_HOLD_CLUSTER_VERSION, value: "true"}
            {{- end }}
            # These are for the CLI under `kubectl exec`.
            - name: HORAE_TOKEN
              valueFrom: {secretKeyRef: {name: {{ include "horae.secret" . }}, key: admin-token, optional: true}}
            - {name: HORAE_URL, value: "{{ include "horae.scheme" . }}://$(HORAE_NODE_ID).{{ include "horae.domain" . }}:8101"}
            {{- if .Values.tls.enabled }}
            - {name: HORAE_CACERT, value: /etc/horae/tls/ca.crt}
            {{- end }}
            {{- range $values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: http, containerPort: 8101}
            - {name: raft, containerPort: 7101}
            {{- if .Values.grpc.enabled }}
            - {name: grpc, containerPort: 9101}
            {{- end }}
          {{- include "horae.probes" (include "horae.scheme" .) | nindent 10 }}
          lifecycle:
            # Unlike minReadySeconds, this also spaces out evictions, and lets the Service stop sending requests here.
            preStop: {exec: {command: [sleep, {{ int $values.stopDelaySeconds | quote }}]}}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/horae}
            - {name: config, mountPath: /etc/horae, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range $values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 288  # 0440
            sources:
              - configMap: {name: {{ $name }}}
              - secret: {name: {{ include "horae.secret" . }}, items: [{key: secret, path: keys/secret}]}
              {{- if .Values.tls.enabled }}
              - secret:
                  name: {{ include "horae.tlsSecret" . }}
                  items: [{key: ca.crt, path: tls/ca.crt}, {key: tls.crt, path: tls/tls.crt}, {key: tls.key, path: tls/tls.key}]
              {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- range $values.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote $values.storage.size }}}}
        {{- with $values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "horae.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "horae.selector" . | nindent 6 }}
      app.kubernetes.io/component: member
