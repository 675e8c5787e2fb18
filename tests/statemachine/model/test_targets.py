"""The destinations of targets and notifications, and how targets appear in logs."""

from statemachine.model.job_spec import Notify
from statemachine.model.targets import GrpcTarget, KubernetesTarget


def test_repr_omits_confidential_fields() -> None:
    grpc = GrpcTarget(address="a:1", rpc="p.S/M", request='"s3cret"', metadata={"key": "s3cret"})
    assert repr(grpc) == "GrpcTarget(a:1/p.S/M)"
    assert repr(KubernetesTarget(namespace="shop", job_template={"spec": "s3cret"})) == "KubernetesTarget(shop)"


def test_grpc_destination_is_the_server() -> None:
    assert GrpcTarget(address="Reports:443", rpc="p.S/M").destination() == "host reports:443"


def test_webhook_is_the_first_destination() -> None:
    assert Notify(url="http://u", to=("a@b.c",)).destinations == ("http://u", "a@b.c")
    assert Notify(to=("a@b.c",)).destinations == ("a@b.c",)
