"""Tests for the obstacle that is read from a pod's events."""

import pytest

from executor.kubernetes.status import event_obstacle


@pytest.mark.parametrize(
    ("seconds", "obstacle"),
    [
        ({"Scheduled": 1, "FailedMount": 2}, "FailedMount"),
        ({"FailedMount": 1, "Pulling": 2}, None),
        ({"Pulling": 1, "FailedMount": 1}, None),
        ({"FailedAttachVolume": 1, "FailedCreatePodSandBox": 2, "Pulled": 3}, None),
        ({"Pulled": 1, "FailedCreatePodSandBox": 2}, "FailedCreatePodSandBox"),
    ],
)
def test_a_warning_counts_until_the_pod_gets_further(seconds, obstacle):
    events = [{"reason": reason, "lastTimestamp": f"2027-01-01T00:00:0{at}Z"} for reason, at in seconds.items()]
    found = event_obstacle(events)
    assert (found and found.reason) == obstacle
