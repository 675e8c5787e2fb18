"""The driver of `make qualify`, in a repository whose steps are cheap, and the soak's detection of leaks."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import grimp
import pytest
import yaml
from click.testing import CliRunner

from chaos.live.plan import DEFAULT_KINDS
from horae.cli.tools import chaos_live
from scripts.qualification.driver import RECORD, SKIPPED, STEPS, git, qualify
from scripts.qualification.samples import read_sample
from scripts.qualification.soak import growth, process_usage
from tests.support.paths import ROOT


def commit(path: str, text: str) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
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
        assert (code, sorted(line.split()[0] for line in ran)) == (1, sorted(STEPS))
        failed = recorded("fuzz")
        assert (failed["result"], failed["commit"]) == ("failed", git("rev-parse", "HEAD"))
        assert run() == (1, [f"fuzz {failed['first_seed']}"])
        set_recipe("true")
        assert run("fuzz") == (0, [f"fuzz {failed['first_seed']}"])

    @pytest.mark.slow
    def test_repeats_only_the_steps_that_a_fix_can_affect(self) -> None:
        steps, first = ("fuzz", "soak", "test-kubernetes"), git("rev-parse", "HEAD")

        def repeated_after(path: str) -> set[str]:
            commit(path, "")
            return {line.split()[0] for line in run(*steps)[1]}

        run(*steps)
        assert repeated_after("deploy/Containerfile") == {"test-kubernetes"}
        assert [recorded(step)["commit"] for step in steps] == [first, first, git("rev-parse", "HEAD")]
        assert repeated_after("horae/cli/doctor/verify.py") == {"soak", "test-kubernetes"}
        assert repeated_after("chaos/fuzz/model.py") == {"fuzz"}
        assert repeated_after("statemachine/machine.py") == repeated_after("unknown/new.py") == set(steps)

    @pytest.mark.slow
    def test_time_limit_interrupts_a_step_and_the_next_run_resumes(self, monkeypatch: pytest.MonkeyPatch) -> None:
        set_recipe("trap 'touch build/cleaned; exit 0' INT; test -e build/cleaned || sleep 600")
        with monkeypatch.context() as patch:
            patch.setattr("scripts.qualification.driver.TIME_LIMIT_S", 3)
            code, ran = run("soak", "power-cut")
        assert (code, len(ran), recorded("soak")["result"]) == (1, 1, "interrupted")
        assert Path("build/cleaned").exists()
        assert run("soak") == (0, ran)

    def test_simulation_runs_beside_a_live_step(self) -> None:
        os.mkfifo("build/pipe")
        set_recipe("timeout 60 sh -c 'if [ $@ = fuzz ]; then nice >build/pipe; else grep 19 build/pipe; fi'")
        assert run("soak", "fuzz")[0] == 0

    def test_live_tests_run_beside_live_faults(self) -> None:
        os.mkfifo("build/pipe")
        set_recipe("timeout 60 sh -c 'if [ $@ = soak ]; then echo >build/pipe; else cat build/pipe; fi'")
        assert run("soak", "test-long-live")[0] == 0

    @pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
    def test_live_faults_do_not_change_the_network_of_the_browser_tests(self) -> None:
        set_recipe("readlink /proc/self/ns/net >build/$@.network")
        run("soak", "test-long-live")
        networks = [Path(f"build/{step}.network").read_text().strip() for step in ("soak", "test-long-live")]
        assert networks[0] != networks[1] == str(Path("/proc/self/ns/net").readlink())

    def test_benchmark_ends_before_other_steps_start(self) -> None:
        set_recipe("echo ended >>build/ran")
        assert [line.split()[0] for line in run("soak", "fuzz", "bench-random")[1][:2]] == ["bench-random", "ended"]

    def test_live_tests_wait_for_the_step_that_times_recoveries(self) -> None:
        set_recipe("sleep 0.2; echo ended >>build/ran")
        assert [line.split()[0] for line in run("test-long-live", "chaos-live")[1][:2]] == ["chaos-live", "ended"]

    def test_nightly_run_has_the_full_length_and_keeps_the_record(self) -> None:
        set_recipe("echo $(SOAK_DURATION) >>build/ran")
        assert run("soak")[1][1] == "30m"
        record = RECORD.read_text()
        assert run("soak", "--nightly")[1][1] == ""
        assert RECORD.read_text() == record

    def test_records_and_prints_the_sum_of_the_counts(self) -> None:
        set_recipe("echo 'sample: 28 of 110 seeds'; echo 'sample: 1 of 2 seeds'; test $@ = chaos-sim")
        run("chaos-sim", "fuzz")
        assert recorded("chaos-sim")["sample"] == {"unit": "seeds", "ran": 29, "full": 112, "share": 0.259}
        assert "sample" not in recorded("fuzz")
        assert re.search(
            r"chaos-sim +passed +29 of 112 seeds \(25.9%\)", CliRunner().invoke(qualify, "--status").output
        )

    def test_status_runs_nothing_and_passes_only_for_this_code(self) -> None:
        assert run("--status", "fuzz") == (1, [])
        run("fuzz")
        assert run("--status", "fuzz") == (0, [])
        assert run("--status") == (1, [])
        Path("Makefile").write_text("")
        assert run("--status", "fuzz") == (1, [])

    def test_keeps_a_pass_until_the_code_changes(self) -> None:
        _, first = run("chaos-sim")
        for path in ("docs/image.svg", "node/DESIGN.md", "tests/test_new.py"):
            commit(path, "")
        assert run("chaos-sim") == (0, [])
        commit("node/tests.py", "")
        assert run("chaos-sim")[1] not in ([], first)

    @pytest.mark.slow
    def test_repeats_a_pass_on_an_unknown_commit(self) -> None:
        run("test-upgrade")
        RECORD.write_text(RECORD.read_text().replace(git("rev-parse", "HEAD"), "1" * 40))
        assert run("test-upgrade") == (0, ["test-upgrade"])

    def test_records_the_seed_before_the_step_can_be_interrupted(self) -> None:
        set_recipe(f"cp {RECORD} build/during")
        first = run("soak")
        Path("build/during").replace(RECORD)
        assert recorded("soak")["result"] == "interrupted"
        assert run("soak") == first

    @pytest.mark.slow
    def test_refuses_a_concurrent_driver(self) -> None:
        set_recipe(f"test $@ = fuzz || ! PYTHONPATH={ROOT} {sys.executable} -m scripts.qualification.driver fuzz")
        assert run("soak")[0] == 0
        assert "another qualification" in Path("build/qualify/soak.log").read_text()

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
        assert run("test-kubernetes") == (1, ["test-kubernetes"])
        assert recorded("test-kubernetes")["result"] == "incomplete"


def test_nightly_workflow_runs_every_step() -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    assert workflow["jobs"]["campaigns"]["strategy"]["matrix"]["step"] == list(STEPS)


@pytest.mark.slow
def test_no_step_imports_code_that_is_declared_not_to_affect_it() -> None:
    graph = grimp.build_graph("horae", "chaos", "bench", "httpapi", "node", cache_dir=None)
    serve, tools = "horae.cli.commands.serve", "horae.cli.tools"
    live = ("chaos-hostile", "chaos-live", "power-cut")
    entry_points = {
        "fuzz": [f"{tools}.chaos_fuzz"],
        "chaos-sim": [f"{tools}.chaos_sim"],
        "mutants": ["chaos.sim.campaign", "chaos.fuzz.runner"],
        **{name: [serve, f"{tools}.chaos_live", "chaos.live.node"] for name in live},
    }
    for name, step in STEPS.items():
        modules = set().union(*map(graph.find_upstream_modules, entry_points.get(name, [serve])))
        assert not [module for module in modules if module.replace(".", "/").startswith(step.unaffected_by)], name
        assert all((ROOT / path).exists() for path in step.unaffected_by), name


@pytest.mark.slow
def test_sample_keeps_every_test_but_repeats_and_depends_only_on_the_seed(tmp_path: Path) -> None:
    source = "import pytest\n@pytest.mark.parametrize('n', range(40))\ndef test_many(n): pass\ndef test_one(): pass"
    source += "".join(f"\n@pytest.mark.long(repeat=True)\ndef test_repeat{n}(): pass" for n in range(10))
    (tmp_path / "test_cases.py").write_text(source)

    def collect(seed: int) -> list[str]:
        command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--collect-only", "-q"]
        options = ["-p", "scripts.qualification.sampling", "--sample=0.1", f"--seed={seed}"]
        return re.findall(r"::(\S+)", subprocess.check_output(command + options, cwd=tmp_path, text=True))

    first = collect(1)
    assert [name.rstrip("[0123456789]") for name in first] == ["test_many"] * 4 + ["test_one", "test_repeat"]
    assert collect(1) == first != collect(2)


@pytest.mark.slow
@pytest.mark.parametrize("processes", ["0", "2"])
def test_sample_counts_the_cases_that_ran(processes: str, tmp_path: Path) -> None:
    source = "import pytest\n@pytest.mark.parametrize('n', range(40))\ndef test_many(n): pass\ndef test_one(): pass\n"
    (tmp_path / "test_cases.py").write_text(source + "def test_skipped(): pytest.skip()\ndef test_deselected(): pass")
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "xdist", "-n", processes]
    options = ["-p", "scripts.qualification.sampling", "--sample=0.1", "-k", "not deselected"]
    sample = read_sample(subprocess.check_output(command + options, cwd=tmp_path, text=True))
    assert sample and (sample.ran, sample.full) == (5, 42)


def test_every_fault_campaign_is_counted() -> None:
    steps = ["bench-random", "chaos-hostile", "chaos-live", "power-cut", "chaos-sim", "fuzz"]
    recipe = subprocess.check_output(["make", "--dry-run", *steps, "SAMPLE=0.25"], cwd=ROOT, text=True)
    commands = re.findall(r"horae (?:chaos|bench) .*", recipe)
    assert commands
    for command in commands:
        seeds = re.search(r"--(?:seeds|runs) (\d+)", command)
        assert f"&& echo 'sample: {seeds[1] if seeds else 1} of " in command


@pytest.mark.parametrize("missing", [[], ["not root"]])
def test_driver_recognizes_skipped_faults(
    missing: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(chaos_live, "libfaketime", lambda: None)
    monkeypatch.setattr(chaos_live.slow_syncs, "is_supported", lambda: False)
    chaos_live._available(DEFAULT_KINDS, missing, None)
    output = capsys.readouterr().out
    assert SKIPPED.findall(output) == output.splitlines() != []


@pytest.mark.parametrize("step", [name for name, step in STEPS.items() if step.is_seeded])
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
