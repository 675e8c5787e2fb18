# Run `make help` for the list of targets. PYTHON=/path/to/python selects the interpreter of a new environment.
VENV := .venv
RUNTIME := $(VENV)/.installed-runtime
DEV := $(VENV)/.installed-dev
BIOME := 2.4.10
SHELLCHECK := 0.11.0
# The versions are in the path, so that changing one installs it.
LINTERS := $(VENV)/biome-$(BIOME)-shellcheck-$(SHELLCHECK)
PEER := build/peers
PIP := $(VENV)/bin/python -m pip --quiet --disable-pip-version-check
INSTALL := $(PIP) install --constraint requirements.lock
UV := $(VENV)/bin/uv --quiet --system-certs pip
PYTEST := $(VENV)/bin/python -m pytest
LIVE_TESTS := $(addprefix tests/,browser cluster horae node/alerts packaging raftlog/ipc \
	$(addprefix raftlog/cluster/,test_disk_full.py test_failover.py test_performance.py test_snapshot_transfer.py))
UPGRADE_TESTS := tests/cluster/docs tests/browser/test_tutorial.py \
	$(addprefix tests/cluster/operations/,test_rollback.py test_upgrade_by_conversion.py)
# These cost minutes, and check the chaos suite itself, a whole runbook or a vendored page.
EXTENDED_TESTS := $(addprefix tests/,chaos/checkers chaos/fuzz chaos/sim/test_simulation.py browser/test_explorer.py \
	browser/test_reverse_proxy.py cluster/operations/test_recover.py cluster/security/test_install_and_rotate.py)
# These flood a cluster, or assert how soon a run starts. Other work on the machine would fail them.
ALONE_TESTS := $(addprefix tests/cluster/,failures jobs security)
PACKAGES := horae node raftlog statemachine httpapi executor chaos bench sdk/horae_sdk
SOURCES := pyproject.toml $(shell find $(PACKAGES) -type f -not -name '*.pyc')
FAST := (smoke or not (slow or cluster))
SLOW := not ($(FAST) or long or dist or kubernetes)
SHORT_NEMESES := kill,pause,partition,one-way,isolate-leader,transfer,reset,restart,disk-full,clock,pause-worker,kill-gateway
# SEED=N sets the first seed of chaos, fuzz, power-cut, soak and bench-random, and selects the sample.
SEED :=
SEED_FLAG := $(if $(SEED),--seed $(SEED))
# SAMPLE=0.1 runs a tenth of the seeds, of the mutants, or of the long tests.
SAMPLE := 1
sampled = $(shell awk 'BEGIN { n = $(1) * $(SAMPLE); print int(n) + (n > int(n)) }')
SAMPLE_FLAGS := --sample $(SAMPLE) $(SEED_FLAG)
seeds = --seeds $(call sampled,$(1))
PYTEST_LONG := $(PYTEST) -m long -o faulthandler_timeout=0 --hypothesis-profile=ci -p scripts.qualification.sampling $(SAMPLE_FLAGS)
TEST_FLAGS :=
SOAK_DURATION :=
RARELY_IMPORTED := site-packages/(mypyc?|babel|django/contrib|pygments/lexers|selenium|.*/tests)/
export KUBERNETES_TOOLS ?= $(abspath $(VENV))/kubernetes

# Tests start hundreds of processes. Without bytecode files, each of them would compile the whole program.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help install demo check check-scripts test test-all test-slow test-alone test-extended test-coverage test-dist test-long test-upgrade test-kubernetes test-tools docs site sdk record-log cost-budget \
	test-long-alone test-long-live test-long-sim chaos chaos-sim chaos-live chaos-hostile chaos-short mutants fuzz power-cut soak bench-random bench-peers qualify nightly dist wheel release lock clean

help:  ## List the targets
	@sed -n 's/^\([a-z-]*\):.*## /\1|/p' Makefile | awk -F'|' '{printf "  %-16s %s\n", $$1, $$2}'

install: $(RUNTIME)  ## Install the `horae` command into .venv/bin, with runtime dependencies only

demo: $(RUNTIME)  ## Run three local nodes with sample jobs; Ctrl-C stops them and cleans up
	@$(VENV)/bin/horae demo

check: $(DEV) site  ## Check lint rules, formatting, types and import layers, and build the site
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports

check-scripts: $(LINTERS)/.installed  ## Lint new JavaScript files and shell scripts (needs micromamba)
	$(VENV)/bin/python -m scripts.lint_scripts $(LINTERS)/bin

test: $(DEV)  ## Run the fast tests and a real three-node failover (about 4 minutes)
	$(PYTEST) -n 2 --dist loadgroup -m '$(FAST) and not (long or dist or kubernetes)' $(TEST_FLAGS)

test-all: check-scripts test test-slow test-alone test-extended test-coverage test-dist chaos-short  ## Run `make test` and the remaining tests (about 40 minutes)

# Two of the three processes mostly wait for their clusters.
test-slow: test-tools  ## Run the slow, real-cluster and browser tests that the next three targets do not
	$(PYTEST) -n 3 --dist loadgroup -m '$(SLOW)' $(addprefix --ignore=,$(ALONE_TESTS) $(EXTENDED_TESTS) tests/statemachine)

test-alone: test-tools  ## Run the real-cluster tests that need an idle machine
	$(PYTEST) -m '$(SLOW)' $(addprefix --deselect=,$(EXTENDED_TESTS)) $(ALONE_TESTS)

test-extended: test-tools  ## Run the slow tests that .ci/run leaves to `make test-all` and `make qualify`
	$(PYTEST) -m '$(SLOW)' $(EXTENDED_TESTS)

test-coverage: $(DEV)  ## Run the state machine's fast and slow tests, and require full branch coverage
	$(PYTEST) tests/statemachine --cov=statemachine --cov-branch --cov-fail-under=100 \
		--cov-report=term-missing:skip-covered

test-dist: $(DEV) wheel dist  ## Test the built wheel and the standalone binary
	$(PYTEST) -m 'dist and not long' tests/packaging

test-long: test-long-alone test-long-live test-long-sim test-upgrade  ## Run the next four targets (several hours)

test-long-alone: test-tools  ## Run the long tests that need an idle machine
	$(PYTEST_LONG) $(ALONE_TESTS)

test-long-live: test-tools wheel dist  ## Run the other long tests that use real processes and real time
	$(PYTEST_LONG) $(LIVE_TESTS) $(addprefix --ignore=,$(ALONE_TESTS) $(UPGRADE_TESTS))

test-long-sim: $(DEV)  ## Run the long property tests and the tests of the chaos simulator
	$(PYTEST_LONG) -n auto $(addprefix --ignore=,$(LIVE_TESTS))
	$(PYTEST) -n auto -m 'hypothesis and not long' --hypothesis-profile=ci -o faulthandler_timeout=0

test-upgrade: test-tools  ## Convert old data with crashes, roll to the next build and back, and run the docs of the previous release (needs the Git history)
	$(PYTEST_LONG) $(UPGRADE_TESTS)

test-kubernetes: $(DEV)  ## Test against a real single-node Kubernetes and Docker Compose (needs root and micromamba)
	scripts/install-kubernetes $(KUBERNETES_TOOLS)
	scripts/with-kubernetes $(PYTEST) -m kubernetes tests/kubernetes

test-tools: $(DEV)  ## Install Docker, Chromium and the other programs that some tests need (system packages need root)
	scripts/install-test-tools $(VENV)/bin
	$(VENV)/bin/python -m compileall -qq -j0 -x '$(RARELY_IMPORTED)' $(VENV)/lib || true # like pip, ignore modules that do not compile

sdk: $(DEV)  ## Regenerate the SDK's models and its blocking client
	$(VENV)/bin/python -m scripts.generate.sdk

docs: sdk  ## Regenerate the reference pages in docs/ and the SDK
	HORAE_REWRITE=1 $(PYTEST) tests/test_reference_pages.py tests/horae/cli/test_reference.py tests/httpapi/grpc/test_proto.py

site: $(DEV)  ## Build the documentation site in build/site; a broken link or anchor is an error
	$(VENV)/bin/mkdocs build --strict

record-log: $(DEV)  ## Record the behaviour of a new cluster version (FORCE=1 replaces an unreleased one)
	$(VENV)/bin/python -m scripts.recorded_log record $(if $(FORCE),--force)

cost-budget: $(DEV)  ## Record the current cost of a create, a run and an idle minute as the budget that CI enforces
	$(VENV)/bin/python -m scripts.costs.budget --write

chaos: chaos-sim chaos-live chaos-hostile  ## Inject faults into simulated clusters and a real one (30 to 60 minutes; see docs/concepts/chaos.md)

chaos-sim: $(DEV)  ## Inject faults into simulated clusters
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) $(call seeds,110)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --nodes 5 $(call seeds,25)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --hostile $(call seeds,6)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --leases --faults isolate,one-way $(call seeds,8)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --leases --faults leave $(call seeds,2)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --names $(call seeds,6)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --groups $(call seeds,8)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --groups --faults pause $(call seeds,8)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --backlogs $(call seeds,6)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --backlogs --faults destination-down,no-egress $(call seeds,4)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --faults kill-chain $(call seeds,8)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --faults worker $(call seeds,8)
	$(VENV)/bin/horae chaos sim $(SEED_FLAG) --leases --faults worker $(call seeds,4)

chaos-live: test-tools  ## Inject every fault into a real cluster (needs root)
	rm -rf build/next && $(VENV)/bin/python -m scripts.next_build build/next
	$(VENV)/bin/horae chaos live $(SEED_FLAG) --duration 3m --upgrade-to build/next
	$(VENV)/bin/horae chaos live $(SEED_FLAG) --one-by-one --workers 0 --upgrade-to build/next
	$(VENV)/bin/horae chaos live $(SEED_FLAG) --one-by-one --nemesis kill-worker,pause-worker,partition-worker,kill-gateway,revoke-token

# The attack saturates the nodes' cores. Beside other work, the other team is late whatever Horae does.
chaos-hostile: test-tools  ## Let one team attack a real cluster, and check that another stays on time
	$(VENV)/bin/horae chaos live $(SEED_FLAG) --duration 10s --hostile --nemesis kill,pause

chaos-short: test-tools  ## Inject a few faults into a real cluster (about 2 minutes)
	$(VENV)/bin/horae chaos live --seed 1 --duration 40s --nemesis $(SHORT_NEMESES)

mutants: $(DEV)  ## Plant bugs one at a time and check that the chaos suite catches each (an hour or more)
	$(VENV)/bin/python -m scripts.mutants.run $(SAMPLE_FLAGS)

# A count of seeds, because a time limit would test less on a busy machine.
fuzz: $(DEV)  ## Send random API request sequences on virtual time (about 15 minutes)
	$(VENV)/bin/horae chaos fuzz $(SEED_FLAG) $(call seeds,240)

power-cut: $(DEV)  ## Cut the power of real nodes under load, which drops their unsynced writes (9 minutes; needs root)
	$(VENV)/bin/horae chaos live $(SEED_FLAG) --duration 4m --nemesis power-cut
	$(VENV)/bin/horae chaos live $(SEED_FLAG) --duration 3m --nemesis power-cut,wipe,defrag

soak: test-tools  ## Check that a real cluster leaks nothing under a steady load with faults (90 minutes, or SOAK_DURATION=30m)
	$(VENV)/bin/python -m scripts.qualification.soak $(SEED_FLAG) $(if $(SOAK_DURATION),--duration $(SOAK_DURATION))

bench-random: $(RUNTIME)  ## Check delivery under 20 random workloads (about 12 minutes; needs an idle machine)
	$(VENV)/bin/horae bench random $(SEED_FLAG) --runs $(call sampled,20)

bench-peers: $(DEV) $(PEER)/bin/procrastinate $(PEER)/lib/node_modules/graphile-worker  ## Compare Horae with Graphile Worker and procrastinate (10 minutes; needs micromamba, Node.js and nginx)
	$(VENV)/bin/python -m scripts.peers.run --peers $(PEER) --save bench/results.json

$(PEER)/lib/node_modules/graphile-worker: | $(PEER)/bin/procrastinate
	npm install --global --prefix $(PEER) --ignore-scripts graphile-worker@0.18.1 undici@8.14.1

# procrastinate runs on the same interpreter as Horae.
$(PEER)/bin/procrastinate: | $(DEV)
	micromamba create --quiet --yes --prefix $(abspath $(PEER)) --override-channels --channel conda-forge postgresql=18
	$(VENV)/bin/python -m venv --without-pip $(PEER)
	$(UV) install --python $(PEER)/bin/python procrastinate 'psycopg[binary]'

qualify: test-tools  ## Run fixed seeds and samples of the long checks, which `make release` requires (about an hour; needs root)
	$(VENV)/bin/python -m scripts.qualification.driver qualify

nightly: test-tools  ## Run the steps of `make qualify` in full on a fresh seed, or only STEPS='fuzz soak' (several hours; needs root)
	$(VENV)/bin/python -m scripts.qualification.driver nightly $(STEPS)

wheel: $(RUNTIME)  ## Build the server's and the SDK's wheel in dist/
	rm -rf dist/*.whl
	$(PIP) wheel --no-deps --wheel-dir dist . ./sdk

dist: dist/horae  ## Build dist/horae, a standalone binary that needs no Python (building it needs Go, micromamba and binutils)

dist/horae: build/standalone/launcher $(SOURCES) requirements.lock .python-version $(wildcard scripts/standalone/*.py) | $(VENV)/bin/uv
	@command -v micromamba >/dev/null || { echo "The binary's Python comes from micromamba. Install it and put it on the PATH." >&2; exit 1; }
	$(VENV)/bin/python scripts/standalone/assemble.py build/standalone/horae
	mkdir -p dist
	$(VENV)/bin/python scripts/standalone/pack.py $< build/standalone/horae $@

build/standalone/launcher: scripts/standalone/launcher.go scripts/standalone/go.mod
	@command -v go >/dev/null || { echo "The binary's launcher needs Go. Install it and put it on the PATH." >&2; exit 1; }
	CGO_ENABLED=0 go build -C scripts/standalone -buildvcs=false -trimpath -ldflags=-s -o $(abspath $@)

release: $(DEV)  ## Build and test the wheels, the binary, the image and the chart of a qualified commit in dist/release; publishes nothing
	scripts/release $(VENV)

lock: $(RUNTIME)  ## Update requirements.lock after a change to pyproject.toml; UPGRADE=--upgrade takes new versions
	$(INSTALL) uv
	$(UV) compile --universal --python-version 3.15 --all-extras --no-annotate $(UPGRADE) \
		--custom-compile-command 'make lock' --output-file requirements.lock pyproject.toml

clean:  ## Remove the virtual environment and build output
	rm -rf $(VENV) build dist *.egg-info

$(VENV)/bin/python:
	PYTHON='$(PYTHON)' scripts/create-venv $(VENV)

$(RUNTIME): pyproject.toml requirements.lock | $(VENV)/bin/python
	$(INSTALL) -e .
	@touch $@

# uv installs these packages in 20 seconds, and pip in two minutes. `make test-tools` compiles them to bytecode.
$(DEV): pyproject.toml requirements.lock | $(VENV)/bin/python
	$(INSTALL) uv
	$(UV) install --python $(VENV) --constraint requirements.lock --excludes scripts/excluded-packages.txt -e '.[dev]'
	@touch $(RUNTIME) $@

$(VENV)/bin/uv: | $(VENV)/bin/python
	$(INSTALL) uv

$(LINTERS)/.installed: | $(DEV)
	micromamba create --quiet --yes --prefix $(abspath $(LINTERS)) --override-channels --channel conda-forge \
		biome=$(BIOME) shellcheck=$(SHELLCHECK)
	@touch $@
