# Run a Kubernetes Job every night. Needs a node or cluster worker with --kubernetes or --kubeconfig; see docs/how-to/kubernetes.md.
# `job_template` is a CronJob's `jobTemplate`, so volumes, Secrets and service accounts work as usual.
name: nightly-report
schedule: "0 2 * * *"
tz: Europe/Berlin
timeout_s: 3600
overlap_policy: skip
max_retries: 2
target:
  type: kubernetes
  namespace: default
  job_template:
    spec:
      backoffLimit: 0 # Horae retries, with a new Job each time
      template:
        spec:
          restartPolicy: Never
          containers:
            - name: report
              image: busybox:1.37
              command: [sh, -c, 'echo "report for ${HORAE_DUE_AT} in $(REGION)"']
              env:
                - { name: REGION, value: eu }
