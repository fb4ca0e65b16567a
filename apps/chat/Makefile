# The chat, for itself; the repository's Makefile calls this one. Everything Python runs in .venv, which is made anew when
# pyproject.toml or requirements/dev.txt has changed.

PYTHON ?= python3
BIN := .venv/bin
NPM := npm --prefix page
INSTALLED := .venv/installed
SERVERS ?= postgresql redis rabbitmq nginx java maven kafka versitygw curl
MARKS ?= not long
INTERPRETERS := chat/scripts/sandbox/lua.wasm
PAGE := page/dist/index.html

export PIP_DISABLE_PIP_VERSION_CHECK := 1

.PHONY: build servers test static fix lock clean
.DEFAULT_GOAL := build

build: $(INSTALLED) $(INTERPRETERS) $(PAGE) ## all that runs

servers: ## what the classic deployment runs on
	../../.ci/ensure $(SERVERS)

test: build ## all but the long cases, real servers included (TESTS=... names some, SERVERS=... what they need; MARKS=long: the long cases)
	$(if $(TESTS),,../../.ci/ensure chromium-headless-shell)
	../../.ci/ensure $(SERVERS)
	$(NPM) test
	$(BIN)/python -m pytest -m "$(MARKS)" $(TESTS)

static: $(INSTALLED) $(PAGE) ## format, lint and types, of Python and of the page
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(NPM) run lint
	$(NPM) run typecheck

fix: $(INSTALLED)
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

lock: ## pin anew what pyproject.toml allows
	$(PYTHON) -m venv --clear .venv
	$(BIN)/python -m pip install --quiet --upgrade pip
	$(BIN)/python -m pip install --quiet --upgrade --group dev . hatchling==1.33.0 editables
	sed -n '/^#/p' requirements/dev.txt > requirements/dev.new
	$(BIN)/python -m pip freeze --exclude chat >> requirements/dev.new
	mv requirements/dev.new requirements/dev.txt

clean: ## remove what was made here
	rm -rf .venv .*_cache page/node_modules page/dist chat/scripts/sandbox/*.wasm
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(INSTALLED): pyproject.toml requirements/dev.txt
	../../.ci/ensure python
	$(PYTHON) -m venv --clear .venv
	$(BIN)/python -m pip install --quiet --no-deps --requirement requirements/dev.txt
	$(BIN)/python -m pip install --quiet --no-deps --no-build-isolation --editable .
	$(BIN)/python -m pip check
	@touch $@

$(INTERPRETERS): $(wildcard interpreters/*) $(INSTALLED)
	../../.ci/ensure go node
	PYTHON=$(CURDIR)/$(BIN)/python interpreters/build
	$(BIN)/python -m chat.scripts.sandbox

$(PAGE): page/package-lock.json $(shell find page/src -type f 2>/dev/null)
	../../.ci/ensure node
	$(NPM) ci --no-audit --no-fund
	$(NPM) run build
