image:
  # Build deploy/Containerfile and push it to a registry that your cluster can read.
  repository: horae
  tag: ""  # The default is the chart's appVersion.
  pullPolicy: IfNotPresent
  pullSecrets: []

# A Secret with the cluster secret under the key `secret`. By default, the chart generates it with an admin token, and
# keeps both through upgrades. Set this and tls.existingSecret if you deploy with `helm template` or Argo CD, which
# cannot read existing Secrets and would generate new ones each time.
existingSecret: ""

tls:
  # Encrypt the API and Raft traffic. Changing this in a running cluster causes an outage.
  enabled: true
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. deploy/README.md lists the required names.
  # By default, the chart generates a CA and a certificate that are valid for ten years.
  existingSecret: ""
  # More DNS names for the generated certificate. Changing them replaces the certificate, but not the CA.
  extraNames: []

clusterDomain: cluster.local

service:
  type: ClusterIP
  annotations: {}

grpc:
  # Also serve the gRPC API, on port 9101 of the Service.
  enabled: false

serviceAccount:
  annotations: {}

kubernetes:
  # Existing namespaces in which jobs with a `kubernetes` target may run. The target is off if the list is empty.
  namespaces: []

members:
  # To change this after the installation, see "Change the number of members" in deploy/README.md.
  replicas: 3
  # Set this to confirm that you ran `horae cluster remove` before you lower `replicas`.
  removed: false
  # Set this with a new image to keep `helm rollback` possible, and unset it to finish (docs/runbooks/upgrade.md).
  holdClusterVersion: false
  # Settings of `horae serve` (docs/reference/config.md), such as `keep_days: 30`.
  settings: {}
  # Seconds that a deleted pod keeps working before it stops. Use at least the time for which your cluster caches DNS
  # records. Otherwise, two members that restart one after the other may both dial each other's old address.
  stopDelaySeconds: 30
  # Seconds that attempts then get to finish.
  shutdownTimeoutSeconds: 20
  storage:
    size: 10Gi
    className: ""  # The default is the cluster's default storage class.
  # `required` puts each member on its own machine. `preferred` also works in a cluster with fewer machines.
  antiAffinity: preferred
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  env: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""

# Cluster workers (docs/runbooks/workers.md). Members also run jobs, so these are optional.
workers:
  enabled: false
  replicas: 2
  # Concurrent attempts per worker.
  slots: 32
  # Settings of `horae worker`, such as `tags: {pool: reports}`.
  settings: {}
  # Seconds that attempts get to finish when a pod stops, as in a scale-down. The rest are redelivered.
  shutdownTimeoutSeconds: 600
  # Needs KEDA (https://keda.sh). Runs one worker for every `slots` runs that are queued, claimed or running.
  autoscaling:
    enabled: false
    minReplicas: 1
    maxReplicas: 10
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  env: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 7101
  runAsGroup: 7101
  fsGroup: 7101
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
