"""The fields of a Kubernetes CronJob that are not a field of a job, and what is said of them.

LOST: what runs would see or do something else without it; the import is refused, or with --lossy says so. PASSED_OVER:
it says how Kubernetes goes about it, and nothing of it counts here.
"""

from __future__ import annotations

_JOB = "spec.jobTemplate.spec"
_POD = f"{_JOB}.template.spec"
_CONTAINER = f"{_POD}.containers[0]"

LOST = {
    f"{_JOB}.parallelism": "one container runs at a time",
    f"{_JOB}.completions": "one completion ends a run",
    f"{_JOB}.completionMode": "there is no index",
    f"{_JOB}.backoffLimitPerIndex": "there is no index",
    f"{_JOB}.maxFailedIndexes": "there is no index",
    f"{_JOB}.podFailurePolicy": "every exit code but 0 is a failure",
    f"{_JOB}.successPolicy": "exit code 0 is the success",
    f"{_JOB}.suspend": "suspend the CronJob instead",
    f"{_POD}.initContainers": "one container runs; do what they do in its command",
    f"{_POD}.volumes": "there are no volumes; fetch what is needed, or bake it into the image",
    f"{_POD}.securityContext": "the container runs as the image and the engine say",
    f"{_POD}.serviceAccountName": "there is no Kubernetes account; hand credentials over in env",
    f"{_POD}.serviceAccount": "there is no Kubernetes account; hand credentials over in env",
    f"{_POD}.hostPID": "the container has its own processes",
    f"{_POD}.hostIPC": "the container has its own memory",
    f"{_POD}.hostAliases": "names come from the engine's resolver",
    f"{_POD}.dnsPolicy": "names come from the engine's resolver",
    f"{_POD}.dnsConfig": "names come from the engine's resolver",
    f"{_POD}.runtimeClassName": "the engine's own runtime runs it",
    f"{_POD}.nodeName": "use run_on with a tag of that node",
    f"{_POD}.affinity": "use run_on with tags of nodes",
    f"{_POD}.imagePullSecrets": "images are pulled without credentials; have it on the nodes and use pull: never",
    f"{_CONTAINER}.envFrom": "write the variables out in env",
    f"{_CONTAINER}.volumeMounts": "there are no volumes; fetch what is needed, or bake it into the image",
    f"{_CONTAINER}.volumeDevices": "there are no volumes",
    f"{_CONTAINER}.securityContext": "the container runs as the image and the engine say",
    f"{_CONTAINER}.workingDir": "the image says where it starts; write cd into the command",
    f"{_CONTAINER}.lifecycle": "nothing runs besides the container",
}
PASSED_OVER = {
    "status": "it is what Kubernetes says of it",
    "metadata.annotations": "jobs have labels only",
    "metadata.uid": "jobs get ids of their own",
    "metadata.resourceVersion": "jobs get versions of their own",
    "metadata.generation": "jobs get versions of their own",
    "metadata.creationTimestamp": "the job is created now",
    "metadata.selfLink": "it is Kubernetes' own",
    "metadata.managedFields": "it is Kubernetes' own",
    "metadata.ownerReferences": "jobs belong to teams",
    "metadata.finalizers": "it is Kubernetes' own",
    "spec.jobTemplate.metadata": "runs have no labels of their own",
    f"{_JOB}.ttlSecondsAfterFinished": "keep_days and keep_runs say how long runs stay",
    f"{_JOB}.podReplacementPolicy": "a retry begins when the attempt before has ended",
    f"{_JOB}.selector": "it is Kubernetes' own",
    f"{_JOB}.manualSelector": "it is Kubernetes' own",
    f"{_JOB}.managedBy": "it is Kubernetes' own",
    f"{_JOB}.template.metadata": "runs have no labels of their own",
    f"{_POD}.restartPolicy": "a failed attempt is tried again, on another node if it may",
    f"{_POD}.terminationGracePeriodSeconds": "a container that is told to stop has a second",
    f"{_POD}.automountServiceAccountToken": "there is no Kubernetes account",
    f"{_POD}.tolerations": "nodes have tags only",
    f"{_POD}.topologySpreadConstraints": "runs go to the node that fires them, or to one that has room",
    f"{_POD}.priorityClassName": "priority is a number from 0 to 9",
    f"{_POD}.priority": "priority is a number from 0 to 9",
    f"{_POD}.preemptionPolicy": "a run never ends another team's",
    f"{_POD}.schedulerName": "it is Kubernetes' own",
    f"{_POD}.enableServiceLinks": "there are no services",
    f"{_POD}.shareProcessNamespace": "there is one container",
    f"{_POD}.os": "the image says it",
    f"{_CONTAINER}.name": "the container is named after its run",
    f"{_CONTAINER}.ports": "the engine publishes none",
    f"{_CONTAINER}.livenessProbe": "timeout_s ends what hangs",
    f"{_CONTAINER}.readinessProbe": "nothing is sent to it",
    f"{_CONTAINER}.startupProbe": "timeout_s ends what hangs",
    f"{_CONTAINER}.terminationMessagePath": "its output is the run's log",
    f"{_CONTAINER}.terminationMessagePolicy": "its output is the run's log",
    f"{_CONTAINER}.resources.requests": "nothing is set aside; limits count",
    f"{_CONTAINER}.stdin": "standard input is empty",
    f"{_CONTAINER}.stdinOnce": "standard input is empty",
    f"{_CONTAINER}.tty": "there is no terminal",
}
HARMLESS = {
    f"{_JOB}.parallelism": 1,
    f"{_JOB}.completions": 1,
    f"{_JOB}.completionMode": "NonIndexed",
    f"{_JOB}.suspend": False,
    f"{_JOB}.manualSelector": False,
    f"{_POD}.restartPolicy": ("Never", "OnFailure"),
    f"{_POD}.dnsPolicy": ("ClusterFirst", "Default"),
    f"{_POD}.schedulerName": "default-scheduler",
    f"{_POD}.serviceAccountName": "default",
    f"{_POD}.serviceAccount": "default",
    f"{_POD}.terminationGracePeriodSeconds": 30,
    f"{_CONTAINER}.name": str,
    f"{_CONTAINER}.terminationMessagePath": "/dev/termination-log",
    f"{_CONTAINER}.terminationMessagePolicy": "File",
    "metadata.creationTimestamp": None,
}
"""Values that say nothing besides: what Kubernetes itself fills in, or what holds here anyway."""


def is_harmless(path: str, value: object) -> bool:
    """Whether this value of a field that is not carried over makes no difference."""
    if value in ({}, [], ""):
        return True
    if path not in HARMLESS:
        return False
    known = HARMLESS[path]
    if known is str:
        return True
    return value in known if isinstance(known, tuple) else value == known
