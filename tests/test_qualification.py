"""The driver of `make qualify`, in a repository whose steps are cheap, and the soak's detection of leaks."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from chaos.live.plan import DEFAULT_KINDS
from horae.cli.tools import chaos_live
from scripts.qualification.driver import RECORD, SEEDED, SKIPPED, STEPS, git, qualify
from scripts.qualification.soak import growth, process_usage
from tests.support.paths import ROOT


def commit(path: str, text: str) -> None:
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(text)
    git("add", path)
    git("-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--no-gpg-sign", "-m", path)


def set_recipe(recipe: str) -> None:
    commit("Makefile", f"{' '.join(STEPS)}:\n\t@echo $@ $(SEED) >>build/ran\n\t@{recipe}\n")


def run(*steps: str) -> tuple[int, list[str]]:
    """Return the driver's exit code, and the steps that it ran with their seeds."""
    Path("build/ran").write_text("")
    code = CliRunner().invoke(qualify, steps, catch_exceptions=False).exit_code
    return code, Path("build/ran").read_text().splitlines()


def recorded(step: str) -> Any:
    return json.loads(RECORD.read_text())[step]


@pytest.fixture
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    git("init", "--quiet")
    Path("build").mkdir()
    commit(".gitignore", "build\n__pycache__\n")
    set_recipe("test ! -e build/$@.fails")


@pytest.mark.usefixtures("repository")
class TestDriver:
    @pytest.mark.slow
    def test_resumes_with_the_failed_step_and_its_seed(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("MAKEFLAGS", "--ignore-errors")
        Path("build/fuzz.fails").touch()
        code, ran = run()
        assert (code, [line.split()[0] for line in ran]) == (1, list(STEPS))
        failed = recorded("fuzz")
        assert (failed["result"], failed["commit"]) == ("failed", git("rev-parse", "HEAD"))
        assert run() == (1, [f"fuzz {failed['first_seed']}"])
        set_recipe("true")
        assert run("fuzz") == (0, [f"fuzz {failed['first_seed']}"])

    @pytest.mark.slow
    @pytest.mark.parametrize("change", ["tests", "code", "log"])
    def test_repeats_only_the_failed_simulations_on_the_same_code(self, change: str) -> None:
        step, log = "test-long-seeds", Path("build/qualify/test-long-seeds.log")
        source = "import pytest\n@pytest.mark.parametrize('seed', [1, 12])\ndef test_seed(seed): assert seed"
        commit("tests/test_seeds.py", f"{source} == 1")
        set_recipe(f"PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 {sys.executable} -m pytest -p xdist.plugin -n 1 tests")
        assert run(step)[0] == 1
        failed = recorded(step)
        commit("tests/test_seeds.py", source)
        if change == "code":
            commit("node/new.py", "")
        if change == "log":
            os.utime(log, (0, 0))
        assert run(step)[0] == 0
        seeds = re.findall(r"PASSED \S+\[(\d+)\]", log.read_text())
        assert (seeds, recorded(step).get("resumes")) == (
            (["12"], failed) if change == "tests" else (["1", "12"], None)
        )

    def test_keeps_a_pass_until_the_code_changes(self) -> None:
        _, first = run("chaos")
        for path in ("docs/image.svg", "node/DESIGN.md", "tests/test_new.py"):
            commit(path, "")
        commit(str(RECORD), RECORD.read_text())
        assert run("chaos") == (0, [])
        commit("node/tests.py", "")
        assert run("chaos")[1] not in ([], first)

    @pytest.mark.slow
    def test_repeats_a_pass_on_an_unknown_commit(self) -> None:
        run("mutants")
        RECORD.write_text(RECORD.read_text().replace(git("rev-parse", "HEAD"), "1" * 40))
        assert run("mutants") == (0, ["mutants"])

    def test_records_the_seed_before_the_step_can_be_interrupted(self) -> None:
        set_recipe(f"cp {RECORD} build/during")
        first = run("soak")
        Path("build/during").replace(RECORD)
        assert recorded("soak")["result"] == "interrupted"
        assert run("soak") == first

    @pytest.mark.slow
    def test_keeps_the_result_of_a_concurrent_driver(self) -> None:
        set_recipe(f"test $@ = fuzz || PYTHONPATH={ROOT} {sys.executable} -m scripts.qualification.driver fuzz")
        run("soak")
        assert recorded("soak")["result"] == recorded("fuzz")["result"] == "passed"

    @pytest.mark.parametrize("path", ["Makefile", "new.py"])
    def test_refuses_a_dirty_tree(self, path: str) -> None:
        Path(path).write_text("")
        assert run() == (1, [])
        assert not RECORD.exists()

    @pytest.mark.slow
    @pytest.mark.parametrize(
        "recipe",
        [f"PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 {sys.executable} -m pytest -q tests", "echo >>Makefile"],
        ids=["skipped test", "changed code"],
    )
    def test_incomplete_step_does_not_pass(self, recipe: str) -> None:
        commit("tests/test_tool.py", "import pytest\ndef test_tool(): pytest.skip('needs a tool')")
        set_recipe(recipe)
        assert run("test-long-live") == (1, ["test-long-live"])
        assert recorded("test-long-live")["result"] == "incomplete"


def test_nightly_workflow_runs_every_step() -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    assert tuple(workflow["jobs"]["qualify"]["strategy"]["matrix"]["step"]) == STEPS


@pytest.mark.parametrize("missing", [[], ["not root"]])
def test_driver_recognizes_skipped_faults(
    missing: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(chaos_live, "libfaketime", lambda: None)
    monkeypatch.setattr(chaos_live.slow_syncs, "is_supported", lambda: False)
    chaos_live._available(DEFAULT_KINDS, missing, None)
    output = capsys.readouterr().out
    assert SKIPPED.findall(output) == output.splitlines() != []


@pytest.mark.parametrize("step", SEEDED)
def test_seed_reaches_every_command_of_a_step(step: str) -> None:
    recipe = subprocess.check_output(["make", "--dry-run", step, "SEED=77"], cwd=ROOT, text=True)
    commands = re.findall(r"(?:horae chaos|qualification\.soak) .*", recipe)
    assert commands and all("--seed 77" in command for command in commands)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("leak", "resources"),
    [("0", []), ("b'x' * 8_000_000", ["memory"]), ("[os.dup(0) for _ in range(8)]", ["descriptors"])],
)
def test_soak_detects_a_leak_in_a_helper_process(leak: str, resources: list[str], tmp_path: Path) -> None:
    program = f"import os; input('.'); kept = {leak}; input('.')"
    command = ["sh", "-c", '"$@"; true', "sh", sys.executable, "-c", program]
    rounds = []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as parent:
        for _ in range(2):
            parent.stdout.read(1)
            rounds.append([process_usage("n1", parent.pid, tmp_path)])
            parent.stdin.write(b"\n")
    assert [text.partition(": ")[2].split()[0] for text, is_flat in growth(*rounds) if not is_flat] == resources
