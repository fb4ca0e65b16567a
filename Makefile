# `make help` lists the targets. Everything runs in .venv, which is made from requirements/dev.txt when that, or
# pyproject.toml, has changed. Python is found as `python3`; another is named by `make PYTHON=...`.

PYTHON ?= python3
BIN := .venv/bin
INSTALLED := .venv/installed
SEEDS ?= 150

export PYTHON
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# Clusters are many processes, and each would compile all modules anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help demo chat chat-classic chat-chaos test test-slow test-long test-all verify static outlive-static format lint types imports fix sim sim-seeds sim-planted torture bench recovery lock clean
.NOTPARALLEL:
.DEFAULT_GOAL := help

help: ## list these targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: $(INSTALLED) ## watch three replicas lose their leader and lose nothing, in under a minute
	$(BIN)/outlive demo

chat: $(INSTALLED) ## run the chat as three copies behind Outlive, until Ctrl-C
	$(MAKE) -C apps/chat build
	apps/chat/run replicated

chat-classic: ## run the chat on Kafka, RabbitMQ, Redis, PostgreSQL, until Ctrl-C
	$(MAKE) -C apps/chat build servers
	apps/chat/run classic

# Four workers for two cores, since tests often wait. Each takes neighbouring tests, which share what is costly to set up.
test: $(INSTALLED) ## run all tests but the slow ones, in under 10 minutes (TESTS=... names some, slow ones too)
	@.ci/ensure node $(if $(TESTS),nft strace ip)
	$(BIN)/python -m pytest $(or $(TESTS),-m "not slow" --numprocesses 4 --dist worksteal)

test-slow: $(INSTALLED) ## run the slow tests, in their short forms: chaos, faults, Kubernetes, and the chat with its servers and browsers
	@.ci/ensure node nft strace ip
	@.ci/test-slow
	@$(MAKE) --no-print-directory chat-chaos

chat-chaos: ## test the chat under kills, as either deployment
	$(MAKE) -C apps/chat test TESTS="tests/e2e/test_chaos_classic.py tests/e2e/test_chaos_replicated.py"

test-all: test test-slow test-long ## run all tests

verify: static test-all sim ## the gate, and the long forms of tests; changes nothing

static: outlive-static ## the gate without the tests
	$(MAKE) -C apps/chat static

outlive-static: format lint types imports # without the chat's

format: $(INSTALLED)
	$(BIN)/ruff format --check .

lint: $(INSTALLED)
	$(BIN)/ruff check .

types: $(INSTALLED)
	$(BIN)/mypy

imports: $(INSTALLED)
	$(BIN)/lint-imports

fix: $(INSTALLED) ## format, and correct what ruff can
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	$(MAKE) -C apps/chat fix

sim: sim-seeds sim-planted ## simulate SEEDS clusters of each core under faults (150), and see that planted bugs are caught

sim-seeds: $(INSTALLED)
	$(BIN)/outlive sim --core paxos --seeds $(SEEDS)
	$(BIN)/outlive sim --core raft --seeds $(SEEDS)
	$(BIN)/outlive sim --files --seeds $(SEEDS)

# These only compute, and the gate gives them only spare processor time. So no usual time limit fits.
sim-planted: $(INSTALLED)
	$(BIN)/python -m pytest -m "slow and not long" --numprocesses 2 --timeout 3600 --durations 5 tests/sim

recovery: $(INSTALLED) ## measure checkpoints, catch-up, fail-over and growth (20 minutes; RECOVERY=... names some)
	@.ci/ensure wrk
	$(BIN)/python -m bench.recovery $(RECOVERY)

test-long: $(INSTALLED) ## run the long forms of tests, for which the gate has no time
	@.ci/ensure node nft strace ip pocketbase postgresql redis sqlite3
	$(BIN)/python -m pytest -m long
	$(MAKE) -C apps/chat test MARKS=long

torture: test-long ## that, and hurt real clusters for an hour: kills, kill points, flips, networks, members
	$(BIN)/python -m tests.faults.torture

bench: $(INSTALLED) ## measure against bare services, by requests and by files; results go to bench/results (AGAINST=COMMIT: against that)
	@.ci/ensure wrk nginx
ifdef AGAINST
	$(BIN)/python -m bench.versions $(AGAINST)
else
	$(BIN)/python -m bench.run $(BENCH)
	$(BIN)/python -m bench.files
endif

lock: ## pin anew what pyproject.toml allows
	@.ci/ensure python
	$(PYTHON) -m venv --clear .venv
	$(BIN)/python -m pip install --quiet --upgrade pip
	$(BIN)/python -m pip install --quiet --upgrade --group dev '.[all]' hatchling==1.33.0 editables
	sed -n '/^#/p' requirements/dev.txt > requirements/dev.new
	$(BIN)/python -m pip freeze --exclude outlive >> requirements/dev.new
	mv requirements/dev.new requirements/dev.txt

clean: ## remove what was made here
	rm -rf .venv build dist .*_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# The lock holds hatchling too, so that nothing is fetched that it does not name.
$(INSTALLED): pyproject.toml requirements/dev.txt
	@.ci/ensure python
	$(PYTHON) -m venv --clear .venv
	$(BIN)/python -m pip install --quiet --no-deps --requirement requirements/dev.txt
	$(BIN)/python -m pip install --quiet --no-deps --no-build-isolation --editable '.[fast,bench]'
	$(BIN)/python -m pip check
	@touch $@
