PYTHON ?= python3.11
VENV := .venv
STAMP := $(VENV)/.installed
SHORT_NEMESES := kill,pause,partition,one-way,isolate-leader,transfer,reset,restart,disk-full,clock

DIST := dist/horae

# Tests start hundreds of processes; where this is set, each would compile the whole program anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test check test-long chaos chaos-short dist dist-test chaos-tools container-tools s3-tools browser-tools \
	chaos-short-sim chaos-short-live mutants fuzz deploy-tools clean

demo: $(STAMP)  ## three nodes on loopback with sample jobs, runs shown live; Ctrl-C cleans up
	@$(VENV)/bin/horae demo

test: $(STAMP)  ## every test but the long ones
	$(VENV)/bin/python -m pytest --ignore=tests/statemachine -n 2 --dist loadgroup
	$(VENV)/bin/python -m pytest tests/statemachine -n 2 --cov=statemachine --cov-branch --cov-fail-under=100 \
		--cov-report=term-missing:skip-covered

check: $(STAMP)  ## lint, types, tidiness
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .
	$(VENV)/bin/mypy

test-long: $(STAMP)  ## long property tests, simulations and speed measurements
	$(VENV)/bin/python -m pytest -m long -o faulthandler_timeout=0

chaos: $(STAMP) chaos-tools  ## simulated clusters and a real one under faults (docs/chaos.md); about 20 minutes
	$(VENV)/bin/horae chaos sim --seeds 110
	$(VENV)/bin/horae chaos sim --seeds 25 --nodes 5
	$(VENV)/bin/horae chaos sim --seeds 6 --hostile
	$(VENV)/bin/horae chaos sim --seeds 8 --leases --faults isolate,one-way
	$(VENV)/bin/horae chaos sim --seeds 8 --faults kill-chain
	$(VENV)/bin/horae chaos live --duration 3m
	$(VENV)/bin/horae chaos live --duration 10s --hostile --nemesis kill,pause

mutants: $(STAMP)  ## plant product bugs one by one and report which the chaos suite catches; about 8 CPU minutes
	$(VENV)/bin/python -m tests.support.chaos.run_mutants

fuzz: $(STAMP)  ## random API request sequences on virtual time, on all cores (docs/chaos.md); 15 minutes
	$(VENV)/bin/horae chaos fuzz --duration 15m

chaos-short: $(STAMP) chaos-tools  ## brief seeds, and a real cluster meanwhile, for CI; about four minutes
	$(MAKE) --no-print-directory -j2 chaos-short-sim chaos-short-live

chaos-short-sim: $(STAMP)  # nice: only the real cluster has deadlines
	nice -n 19 $(VENV)/bin/horae chaos sim --seeds 200 --steps 3 --brief

chaos-short-live: $(STAMP)
	$(VENV)/bin/horae chaos live --seed 1 --duration 40s --nemesis $(SHORT_NEMESES)

chaos-tools:  ## what live chaos needs; without root it kills and pauses only, and says so
	@if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null && ! { command -v ip && command -v iptables \
		&& command -v faketime && command -v mkfs.ext4; } >/dev/null; then \
		apt-get update -qq && apt-get install -qq -y --no-install-recommends iproute2 iptables faketime e2fsprogs \
			>/dev/null || echo "could not install iproute2, iptables, faketime and e2fsprogs" >&2; \
	fi

container-tools:  ## what the tests of containers need; without root they are skipped, and say so
	@if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null && ! { command -v dockerd && command -v busybox; } >/dev/null; then \
		apt-get update -qq && apt-get install -qq -y --no-install-recommends docker.io busybox-static >/dev/null \
			|| echo "could not install docker.io and busybox-static" >&2; \
	fi
browser-tools:  ## what the tests of the dashboard need; without root they are skipped, and say so
	@if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null && ! { command -v chromium && command -v chromedriver; } >/dev/null; then \
		apt-get update -qq && apt-get install -qq -y --no-install-recommends chromium chromium-driver >/dev/null \
			|| echo "could not install chromium and chromium-driver" >&2; \
	fi
s3-tools: $(STAMP)  ## a real S3 server for the tests of the log store; without go they are skipped
	@test -x $(VENV)/bin/versitygw || ! command -v go >/dev/null || GOBIN=$(abspath $(VENV)/bin) GOFLAGS=-mod=mod \
		go install github.com/versity/versitygw/cmd/versitygw@v1.8.0

deploy-tools: $(STAMP)  ## promtool, for the tests of the alert rules and the dashboard; without it they are skipped
	@test -x $(VENV)/bin/promtool || ! command -v apt-get >/dev/null || ( cd $$(mktemp -d) && apt-get update -qq \
		&& apt-get download -qq prometheus >/dev/null && dpkg -x prometheus_*.deb . \
		&& install usr/bin/promtool $(abspath $(VENV))/bin/ ) || echo "could not get promtool" >&2

dist: $(DIST)  ## the program as one file, which needs no Python: dist/horae

$(DIST): $(STAMP) $(shell git ls-files '*.py' httpapi/ui 2>/dev/null)
	$(VENV)/bin/pip install --quiet --disable-pip-version-check -e '.[dist]'
	$(VENV)/bin/pyinstaller --onefile --name horae --noconfirm --clean --log-level WARN --distpath dist --workpath build/dist \
		--specpath build/dist --paths . --collect-submodules horae --collect-submodules node --collect-submodules executor --collect-submodules chaos \
		--collect-submodules bench --collect-submodules raftlog --collect-data httpapi --collect-data tzdata \
		--collect-submodules opentelemetry --copy-metadata opentelemetry-api --copy-metadata opentelemetry-sdk \
		--copy-metadata horae horae/standalone.py

dist-test: $(DIST)  ## three nodes of that file, where there is no Python
	$(VENV)/bin/python -m pytest -m dist

clean:
	rm -rf $(VENV) build dist *.egg-info

$(STAMP): pyproject.toml
	$(PYTHON) -m venv $(VENV)
	$(VENV)/bin/pip install --quiet --disable-pip-version-check -e '.[dev]'
	@touch $(STAMP)
