"""The driver of `make qualify`, in a repository whose steps are cheap, and the soak's detection of leaks."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from chaos.live.plan import DEFAULT_KINDS
from horae.cli.tools import chaos_live
from scripts.qualification.driver import RECORD, SKIPPED, STEPS, clean_commit, main
from scripts.qualification.sampling import sample
from scripts.qualification.soak import growth, process_usage
from tests.support.paths import ROOT

COMMIT = "git -c user.name=test -c user.email=test@example.com commit --quiet --no-gpg-sign --allow-empty -m change"


def set_recipe(recipe: str) -> None:
    Path("Makefile").write_text(f"{' '.join(STEPS)}:\n\t@echo $@ $(SEED) $(SAMPLE) >>build/ran\n\t@{recipe}\n")
    subprocess.run(f"git add . && {COMMIT}", shell=True, check=True)


def run(*arguments: str) -> tuple[int, list[str]]:
    """Return the driver's exit code, and the steps that it ran with their seeds and samples."""
    Path("build/ran").write_text("")
    code = CliRunner().invoke(main, arguments, catch_exceptions=False).exit_code
    return code, Path("build/ran").read_text().splitlines()


@pytest.fixture
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    subprocess.run(["git", "init", "--quiet"], check=True)
    Path("build").mkdir()
    Path(".gitignore").write_text("build\n")
    set_recipe("test ! -e build/$@.fails")


@pytest.mark.usefixtures("repository")
class TestDriver:
    def test_a_pass_qualifies_only_its_commit(self) -> None:
        assert run("check") == (1, [])
        assert run("qualify")[0] == 0
        assert json.loads(RECORD.read_text())["commit"] == clean_commit()
        assert run("check") == (0, [])
        Path("notes.md").touch()
        assert run("check") == run("qualify") == (1, [])
        set_recipe("true")
        assert run("check") == (1, [])

    def test_a_failure_withdraws_the_pass_and_the_same_steps_run(self, monkeypatch: pytest.MonkeyPatch) -> None:
        _, first = run("qualify")
        assert "fuzz 1 0.1" in first and len(first) == len(STEPS)
        monkeypatch.setenv("MAKEFLAGS", "--ignore-errors")
        Path("build/chaos-sim.fails").touch()
        code, second = run("qualify")
        assert (code, sorted(second)) == (1, sorted(first))
        assert run("check") == (1, [])

    @pytest.mark.parametrize("action", ["echo SKIPPED [1] needs a tool", "echo >>Makefile", COMMIT])
    def test_a_skip_or_a_change_of_the_code_does_not_qualify(self, action: str) -> None:
        set_recipe(f"test $@ != fuzz || {action}")
        assert run("qualify")[0] == 1
        assert not RECORD.exists()

    def test_nightly_runs_in_full_on_a_fresh_seed_and_qualifies_nothing(self) -> None:
        (code, [first]), (_, [second]) = run("nightly", "fuzz"), run("nightly", "fuzz")
        assert code == 0 and re.fullmatch(r"fuzz \d+", first) and first != second
        assert not RECORD.exists()

    def test_benchmark_ends_before_other_steps_start(self) -> None:
        set_recipe("echo ended >>build/ran")
        _, ran = run("nightly", "soak", "fuzz", "bench-random")
        assert [line.split()[0] for line in ran[:2]] == ["bench-random", "ended"]

    def test_simulation_runs_beside_a_live_step(self) -> None:
        os.mkfifo("build/pipe")
        set_recipe("timeout 60 sh -c 'if [ $@ = fuzz ]; then nice >build/pipe; else grep 19 build/pipe; fi'")
        assert run("nightly", "soak", "fuzz")[0] == 0

    @pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
    def test_live_faults_do_not_change_the_network_of_the_browser_tests(self) -> None:
        set_recipe("readlink /proc/self/ns/net >build/$@.network")
        run("nightly", "power-cut", "test-long-live")
        networks = [Path(f"build/{step}.network").read_text().strip() for step in ("power-cut", "test-long-live")]
        assert networks[0] != networks[1] == str(Path("/proc/self/ns/net").readlink())

    @pytest.mark.slow
    def test_interrupted_step_cleans_up(self) -> None:
        os.mkfifo("build/pipe")
        set_recipe("trap 'touch build/cleaned; exit 0' INT; echo >build/pipe; while sleep 0.1; do :; done")
        with subprocess.Popen([sys.executable, "-m", "scripts.qualification.driver", "qualify"]) as driver:
            Path("build/pipe").read_text()
            driver.send_signal(signal.SIGTERM)
        assert driver.returncode != 0
        assert Path("build/cleaned").exists()
        assert not RECORD.exists()


def test_nightly_workflow_runs_every_step() -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    assert workflow["jobs"]["campaigns"]["strategy"]["matrix"]["step"] == list(STEPS)


def test_sample_depends_on_the_seed_and_hardly_on_other_names() -> None:
    names = [f"test_{number}" for number in range(100)]
    chosen = sample(names, 0.1, seed=1)
    assert len(chosen) == 10
    assert chosen != sample(names, 0.1, seed=2)
    assert len(set(chosen) - set(sample(["test_new", *names], 0.1, seed=1))) <= 1


@pytest.mark.slow
def test_plugin_samples_the_selected_cases(tmp_path: Path) -> None:
    source = "import pytest\n@pytest.mark.parametrize('n', range(40))\ndef test_many(n): pass\ndef test_other(): pass"
    (tmp_path / "test_cases.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "scripts.qualification.sampling"]
    output = subprocess.check_output([*command, "--sample=0.1", "-k", "many"], cwd=tmp_path, text=True)
    assert "4 passed, 37 deselected" in output


@pytest.mark.parametrize("missing", [[], ["not root"]])
def test_driver_recognizes_skipped_faults(
    missing: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(chaos_live, "libfaketime", lambda: None)
    monkeypatch.setattr(chaos_live.slow_syncs, "is_supported", lambda: False)
    chaos_live._available(DEFAULT_KINDS, missing, None)
    output = capsys.readouterr().out
    assert SKIPPED.findall(output) == output.splitlines() != []


@pytest.mark.parametrize("step", [name for name in STEPS if name not in ("test-kubernetes", "test-extended")])
def test_seed_reaches_every_command_of_a_step(step: str) -> None:
    recipe = subprocess.check_output(["make", "--dry-run", step, "SEED=77"], cwd=ROOT, text=True)
    commands = re.findall(r"(?:horae chaos|horae bench|qualification\.(?:soak|sampling)|mutants\.run) .*", recipe)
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
