"""The settings of `horae worker`."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from horae.cli.main import main
from horae.server.worker_settings import WorkerSettings
from node.base.config import NODE_ID

LOCAL = "http://127.0.0.1:8101"


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("--join", "n1:8101"), "join: must be API URLs"),
        (("--join", "https://user:hunter2@n1"), "join: must be API URLs"),
        (("--join", "http://n1:8101"), "--insecure"),
        (("--join", f"{LOCAL},https://n2"), "all https or all http"),
        (("--join", LOCAL, "--tls-ca", "ca.pem"), "tls-ca: requires"),
        (("--join", LOCAL, "--node-id", "W 1"), "node id"),
        (("--join", LOCAL, "--allow-egress", "everything"), "allow_egress"),
        (("--join", LOCAL), "must contain only a token"),
        (("--join", LOCAL, "--token-file", "/missing"), "token-file: cannot read"),
    ],
)
def test_invalid_settings_are_usage_errors(tmp_path: Path, arguments: tuple[str, ...], error: str) -> None:
    (tmp_path / "token").write_text("hunter2")
    result = CliRunner().invoke(main, ["worker", "--token-file", str(tmp_path / "token"), *arguments])
    assert (result.exit_code, error in result.output, "hunter2" in result.output) == (2, True, False)


def test_the_default_node_id_is_stable_only_with_a_data_directory(tmp_path: Path) -> None:
    for data_dir, distinct in ((tmp_path, 1), (None, 2)):
        nodes = {WorkerSettings(join=LOCAL, token_file=tmp_path, data_dir=data_dir).choose_node_id() for _ in range(2)}
        assert len(nodes) == distinct and all(map(NODE_ID.match, nodes))


def test_jobs_may_not_call_the_machine_of_a_worker_that_joins_on_loopback(tmp_path: Path) -> None:
    assert WorkerSettings(join=LOCAL, token_file=tmp_path).egress_rules().block_reason("127.0.0.1") is not None
