# Targets to build, test and maintain this checkout. Run `make` to list them.
#
# The virtual environment .venv is created from requirements.lock (versions and hashes), and again whenever that or
# pyproject.toml changes. PYTHON=/path/to/python chooses another interpreter, ARGS="…" adds arguments to pytest.

PYTHONS := python$(file < .python-version) python3.13 python3.12 python3.11 python3
# A package depends on the distribution's Python. The default one of Ubuntu 22.04 is too old.
package: PYTHONS := /usr/bin/python3 /usr/bin/python3.11
IS_FIT := import sys; sys.exit(not (3, 11) <= sys.version_info[:2] < (3, 15))
PYTHON ?= $(shell for python in $(PYTHONS); do \
	$$python -c '$(IS_FIT)' 2>/dev/null && { echo $$python; break; }; done)

VENV := .venv
DIST := dist
STAMP := $(VENV)/.made-from-lock
BIN := $(VENV)/bin
PYTEST := $(BIN)/python -m pytest --dist worksteal
# At most two clusters run at once. A dozen engines then share the cores, and these settings of Go's runtime save a
# quarter of their CPU time.
ON_HOSTS := GOMAXPROCS=1 GOGC=400 $(BIN)/python -m pytest --dist loadgroup --no-loadscope-reorder --numprocesses 2
COMPOSE := build/compose/bin/docker-compose
NEWEST_COMPOSE := build/newest-compose/bin/docker-compose
BACKUP_TOOLS := build/backup-tools/bin
PROXY_TOOLS := build/proxy-tools/bin
ACTIONLINT := build/actionlint/bin/actionlint
SOAK := $(addprefix soak-,simulations engines platforms upgrades)
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# Otherwise every test process compiles all modules and tests again.
unexport PYTHONDONTWRITEBYTECODE

# How many examples Hypothesis tries, see tests/conftest.py.
PROFILE := fast
QUICK_TESTS = -m "not (engine or long or soak)" --hypothesis-profile $(PROFILE) --numprocesses auto $(ARGS)
LONG_TESTS = -m "long and not (engine or soak)" --hypothesis-profile $(PROFILE) --numprocesses auto $(ARGS)

MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help
.PHONY: help package wheel env demo test changed quick check check-foreground check-background check-local check-caches soak $(SOAK) lint long engines booted simulations chaos format docs lock clean

help: ## List the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/\1\t\2/p' $(MAKEFILE_LIST) | expand -t 18

package: ## Build the Debian package in dist/, with only the agent's dependencies
	$(CHECK_PYTHON)
	@sh gary/packaging/build.sh package "$(PYTHON)" "$(DIST)"

wheel: ## Build the wheel in dist/, for pipx or uv
	$(CHECK_PYTHON)
	@sh gary/packaging/build.sh wheel "$(PYTHON)" "$(DIST)"

env: $(STAMP) ## Create the development environment in .venv, and compile Gary to bytecode
	@$(BIN)/python -m compileall -q crdt gossip gary

demo: $(STAMP) ## Start five agents on this machine, kill one, and watch the recovery
	@$(BIN)/gary demo

test: $(STAMP) ## Run the quick tests and one end-to-end test; needs no root and no Docker
	$(PYTEST) $(QUICK_TESTS)

# The workers take one test at a time, which keeps the plugin's order.
changed: $(STAMP) lint ## Run lint, type checks and the quick tests that your edits can affect; use this while you work
	$(PYTEST) -p tests.changed.plugin --dist load --maxschedchunk 1 --exitfirst --quiet $(QUICK_TESTS)

quick: lint test ## Run lint, type checks and all quick tests; use this before each commit

check $(SOAK): export GARY_REQUIRE_ENGINES := 1
check chaos $(SOAK): export GARY_TEST_COMPOSE := $(abspath $(COMPOSE))
check $(SOAK): export GARY_TEST_NEWEST_COMPOSE := $(abspath $(NEWEST_COMPOSE))
check $(SOAK): export GARY_TEST_BACKUP_TOOLS := $(abspath $(BACKUP_TOOLS))
check $(SOAK): export GARY_TEST_PROXY_TOOLS := $(abspath $(PROXY_TOOLS))
check $(SOAK): $(STAMP) $(COMPOSE) $(NEWEST_COMPOSE) $(BACKUP_TOOLS) $(PROXY_TOOLS)
soak-engines: export GARY_TEST_ACTIONLINT := $(abspath $(ACTIONLINT))
soak-engines: $(ACTIONLINT)

# The bytecode comes first, so that no import writes to the sources while check-caches copies them.
check: ## Run everything that CI runs; needs root and the packages that .ci/run installs
	@$(BIN)/python -m compileall -q -j 0 crdt gossip gary simulations
	@$(MAKE) --jobs=2 check-foreground check-background

check-foreground:
	@$(MAKE) --jobs=2 check-local check-caches
	@$(MAKE) engines
	@$(MAKE) booted

check-local:
	@$(MAKE) lint
	@$(MAKE) test
	@$(MAKE) long

check-caches:
	$(BIN)/python -m tests.prepare

# Simulations use virtual time, so they can run at idle CPU priority. Their output is printed when they finish.
# They get almost no CPU for minutes at a time, so their time limit is longer.
check-background:
	@output=$$(PYTEST_TIMEOUT=2400 .ci/idle $(MAKE) simulations 2>&1); status=$$?; echo "$$output"; exit $$status

lint: $(STAMP) ## Check formatting, lint rules and types
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy

long: $(STAMP) ## Run the slower tests that need no container engine, such as those that start agent processes
	$(PYTEST) $(LONG_TESTS) --ignore tests/simulations

engines: $(STAMP) ## Run the tests on real container engines; needs root
	$(ON_HOSTS) -m "engine and not (booted or soak)" $(ARGS)

booted: $(STAMP) ## Run the tests on hosts that boot Debian 12 and are set up over ssh; needs root
	$(ON_HOSTS) -m "booted and not soak" tests/installing $(ARGS)

simulations: $(STAMP) ## Run the long simulation tests that tests/gate.toml chooses
	$(PYTEST) $(LONG_TESTS) tests/simulations

# tests/soak.py records each test that passes, so that the next run continues. A finished run deletes its record.
soak: ## Run the four parts below, which are too slow for CI; continues after an interruption or a failure
	@$(MAKE) --keep-going --jobs=1 $(SOAK) FORGET=true
	@rm -r build/soak

soak-simulations: ## All simulations, mutations and property tests, with fixed and fresh seeds
soak-engines: ## Rarer faults, real programs and chaos on real engines
soak-platforms: ## Other versions of Debian, Linux, Docker, Compose, Python and the libraries
soak-upgrades: ## Upgrades from released versions, and their stored data

FORGET = $(if $(ARGS),true,rm)
$(SOAK): soak-%:
	$(ON_HOSTS) -p tests.soak --part $* --timeout 2400 $(ARGS)
	@$(FORGET) build/soak/$*

chaos: $(STAMP) $(COMPOSE) ## Run an application on real engines under random faults; needs root; ARGS=--help lists the options
	@$(BIN)/python -m tests.chaos $(ARGS)

format: $(STAMP) ## Format all code
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

docs: $(STAMP) ## Regenerate the documentation that is derived from the code
	$(BIN)/python -m gary.cli.reference > docs/reference/cli.md
	$(BIN)/python -m gary.compose reference > docs/reference/compose.md
	$(BIN)/python -m tests.docs_reference
	$(BIN)/python -m simulations lifeguard --from docs/internals/lifeguard.json --json --plots docs/internals > /dev/null

define CHECK_PYTHON
	@if [ -z "$(PYTHON)" ] || ! $(PYTHON) -c '$(IS_FIT)'; then \
		echo "Gary needs Python 3.11 to 3.14; $(if $(PYTHON),$(PYTHON) is not in that range,none of $(PYTHONS) is in that range)." >&2; \
		echo "Debian 12 and 13: apt install python3 python3-venv. On other systems, uv can install a supported version. To install Gary:" >&2; \
		echo "    uv tool install --python 3.14 ." >&2; \
		echo "To continue with make:" >&2; \
		echo '    uv python install 3.14 && make $(MAKECMDGOALS) PYTHON="$$(uv python find --system 3.14)"' >&2; \
		exit 1; fi
	@if ! $(PYTHON) -c 'import ensurepip, venv' 2>/dev/null; then \
		echo "$(PYTHON) cannot create virtual environments: its venv and ensurepip modules are in a separate package." >&2; \
		echo "Debian and Ubuntu: apt install $$($(PYTHON) -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])')" >&2; \
		exit 1; fi
endef

$(STAMP): pyproject.toml docs/extending/grpc/pyproject.toml requirements.lock
	$(CHECK_PYTHON)
	@echo "Creating the environment in $(VENV) with $(PYTHON); this takes about half a minute." >&2
	@rm -rf $(VENV)
	@$(PYTHON) -m venv $(VENV)
	@$(BIN)/pip install --quiet --no-compile --require-hashes --requirement requirements.lock
	@$(BIN)/pip install --quiet --no-deps --no-build-isolation --editable . --editable docs/extending/grpc
	@touch $@

# uv resolves for all Pythons and architectures at once. It keeps the versions that a lock file already has.
LOCK := build/lock/bin/uv pip compile --quiet --universal --python-version 3.11 --generate-hashes \
	--python build/lock/bin/python --custom-compile-command "make lock" pyproject.toml

# Tests compare Gary with Docker Compose 2 and 5, and Debian 12 has version 1.
$(COMPOSE):
	micromamba create --quiet --yes --override-channels --channel conda-forge --prefix $(abspath build/compose) docker-compose=2.40

$(NEWEST_COMPOSE):
	micromamba create --quiet --yes --override-channels --channel conda-forge --prefix $(abspath build/newest-compose) docker-compose=5.5

# Backups are tested with Debian 12's restic and with a current one. rclone serves S3 and SFTP.
$(BACKUP_TOOLS):
	micromamba create --quiet --yes --override-channels --channel conda-forge --prefix $(abspath build/backup-tools) restic=0.18 rclone=1.73

$(PROXY_TOOLS):
	micromamba create --quiet --yes --override-channels --channel conda-forge --prefix $(abspath build/proxy-tools) traefik=3.7 prometheus

$(ACTIONLINT):
	micromamba create --quiet --yes --override-channels --channel conda-forge --prefix $(abspath build/actionlint) actionlint=1.7 shellcheck

lock: ## Update requirements.lock and requirements-agent.lock from pyproject.toml; ARGS=--upgrade takes newer versions
	$(CHECK_PYTHON)
	$(PYTHON) -m venv --clear build/lock
	build/lock/bin/pip install --quiet uv==0.14.1
	$(LOCK) --all-extras --output-file requirements.lock $(ARGS)
	cp requirements.lock gary/packaging/requirements-agent.lock
	$(LOCK) --output-file gary/packaging/requirements-agent.lock
	@# Ubuntu 22.04 has Python 3.11.0rc1, for which its pip finds every comparison of python_full_version false.
	sed -i s/python_full_version/python_version/g gary/packaging/requirements-agent.lock

clean: ## Remove the virtual environment, build output and caches
	rm -rf $(VENV) build dist *.egg-info docs/extending/grpc/*.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
