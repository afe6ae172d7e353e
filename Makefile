# Requires make and Python 3.11 or newer. To choose a Python: make PYTHON=python3.13 test
PYTHON ?= python3
ARGS ?=
# A constraints file for pip. .ci/run sets this and VENV.
CONSTRAINTS :=

VENV := .venv
BIN := $(VENV)/bin
# Stamp files include the Python version, so changing it recreates the environment.
VERSION := $(shell $(PYTHON) -c 'import sys; print("%d.%d.%d" % sys.version_info[:3])')
BASE := $(VENV)/.base-$(VERSION)
DEV := $(VENV)/.dev-$(VERSION)
REDIS := $(VENV)/.redis-$(VERSION)
DOCS := $(VENV)/.docs-$(VERSION)
BUILD := $(VENV)/.build-$(VERSION)
EMPTY := $(VENV)/.empty-$(VERSION)
# With VTRR_ENGINE=redis, the example also needs the redis and celery extras.
EXAMPLE := $(if $(filter redis,$(VTRR_ENGINE)),$(REDIS),$(BASE))
# Most installed modules are never imported, and compiling them takes longer than installing them.
INSTALL := $(BIN)/python -m pip --disable-pip-version-check --no-input -qq install --no-compile \
	$(addprefix --constraint ,$(CONSTRAINTS))
PYTEST := $(BIN)/python -m pytest --numprocesses auto

# The tests start many Python processes. Without cached bytecode, each one compiles the package.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: demo serve install test test-all chaos lint bench docs dist clean help

demo: $(EXAMPLE) ## run the example once and print how long each tenant waited
	$(BIN)/python -m example_project.demo $(ARGS)

serve: $(EXAMPLE) ## run the example site until Ctrl-C
	$(BIN)/python -m example_project.serve $(ARGS)

install: $(DEV) ## only install the test and lint dependencies

test: $(DEV) ## run the quick tests; ARGS="-k lease -n 0" is passed to pytest
	$(PYTEST) -m 'not slow and not extended' $(ARGS)

# The longest tests take minutes if they share the cores with each other.
test-all: $(DEV) ## run all tests, with more random examples
	HYPOTHESIS_PROFILE=long VTRR_TEST_PROGRAMS=8 $(PYTEST) --timeout 1200 $(ARGS)

chaos: $(DEV) ## kill workers and stores under load, and check that no job is lost
	$(BIN)/python -m tests.chaos $(ARGS)

lint: $(DEV) ## check style, types, imports and migrations
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/lint-imports --no-logo
	$(BIN)/python manage.py makemigrations --check --dry-run --settings=tests.settings

bench: $(DEV) ## measure speed and fairness against other queues
	$(BIN)/python -m benchmarks $(ARGS)

docs: $(DOCS) ## build the manual as a site in build/docs; a broken link fails it
	$(BIN)/python -m sphinx --quiet --fail-on-warning --fresh-env --conf-dir docs \
		--doctree-dir build/doctrees . build/docs
	@echo "Open build/docs/index.html, or run: python3 -m http.server --bind 127.0.0.1 -d build/docs"

dist: $(BUILD) ## build the source distribution and the wheel in dist
	$(BIN)/python -m build

clean: ## remove virtual environments, builds and caches
	rm -rf $(VENV) .bench-venv .ci-venvs build dist .coverage .coverage.* htmlcov .hypothesis \
		.import_linter_cache .mypy_cache .pytest_cache .ruff_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-8s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

$(EMPTY): pyproject.toml $(CONSTRAINTS)
	@$(PYTHON) -c 'import sys; sys.version_info < (3, 11) and sys.exit("Python 3.11 or newer is required, but $(PYTHON) is $(VERSION). Choose another with: make PYTHON=python3.13")'
	@echo "Creating $(VENV) with Python $(VERSION) ..."
	@$(PYTHON) -m venv --clear $(VENV)
	@$(INSTALL) --upgrade 'pip>=25.1' # for --group
	@touch $@

$(BUILD): $(EMPTY)
	@$(INSTALL) --group build
	@touch $@

$(BASE): $(EMPTY)
	@$(INSTALL) --editable . --group example
	@touch $@

$(DEV): $(BASE)
	@echo "Installing test and lint dependencies ..."
	@$(INSTALL) --group dev
	@$(INSTALL) --no-deps --group addons
	@touch $@

$(REDIS): $(BASE)
	@echo "Installing the redis and celery extras ..."
	@$(INSTALL) --editable '.[redis,celery]'
	@touch $@

$(DOCS): $(BASE)
	@echo "Installing Sphinx ..."
	@$(INSTALL) --group docs
	@touch $@
