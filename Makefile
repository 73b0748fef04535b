# The targets need only Python 3.14 or newer with pip, and make. They install everything else into a virtual
# environment in this clone, and update it when pyproject.toml or constraints.txt changes.

# .python-version names the newest Python for which every backend has a driver.
PYTHON ?= $(firstword $(shell command -v python$$(cat .python-version)) python3)
VENV ?= .mosaik/venv
BIN := $(VENV)/bin
INSTALL := $(BIN)/python -m pip install --quiet --constraint constraints.txt
SOURCES := mosaik tests bench migrations examples

KEY := $(shell cat pyproject.toml constraints.txt .python-version | cksum | cut -d' ' -f1)
USER_STAMP := $(VENV)/.user-$(KEY)
DEV_STAMP := $(VENV)/.dev-$(KEY)
DOCS_STAMP := $(VENV)/.docs-$(KEY)
CLIENTS := .mosaik/etcd-clients
CLIENTS_STAMP := $(CLIENTS)/.installed
NODE_CLIENT := $(CLIENTS)/node_modules/etcd3
HOSTS := .mosaik/hosts
HOSTS_STAMP := $(HOSTS)/.installed-$(KEY)
HOSTS_INSTALL := $(HOSTS)/bin/python -m pip install --quiet --constraint constraints.txt

.DEFAULT_GOAL := help
.PHONY: help install demo test test-landing test-slow test-all test-macos test-windows test-etcd test-hosts test-deploy test-release check check-systems fix docs bench simulate mutate cards golden messages soak lock clean

help:
	@echo "make demo              run three nodes, kill the leader ten times, check that nothing is lost"
	@echo "make test              test every feature once"
	@echo "make test-slow         run the slow tests: simulation seeds, planted bugs, crash states"
	@echo "                       PACKAGE=storage runs only those of mosaik/storage"
	@echo "make test-landing      run the slow tests that this change must pass; MOSAIK_BASE=COMMIT says where it began"
	@echo "make test-all          run every test, as a release must"
	@echo "make test-macos        run the demo and the tests on Linux, with what macOS lacks hidden"
	@echo "make test-etcd         test etcd's protocol with etcd, etcdctl, Patroni and kube-apiserver"
	@echo "make test-hosts        run mosaik in uvicorn, gunicorn, uWSGI, Flask, Django, Celery, Jupyter and PyInstaller"
	@echo "make test-deploy       run the deployment files on real Docker, systemd and Kubernetes, and cut the power"
	@echo "make test-release      install the wheel and the source archive, and validate the deployment files"
	@echo "make test-windows      run the portable tests on Windows' Python under Wine"
	@echo "make check             check format, lint, types and imports; changes nothing"
	@echo "make check-systems     check the types of the whole library for macOS and Windows"
	@echo "make fix               format the code and apply safe lint fixes"
	@echo "make docs              build the documentation site into .mosaik/site"
	@echo "make bench             compare the backends, and mosaik with PostgreSQL, etcd, PySyncObj and hashicorp/raft"
	@echo "make simulate          run the deterministic simulator; ARGS=--help lists its options"
	@echo "make mutate            list the changes of the consensus core that no test notices; ARGS=--help lists its options"
	@echo "make cards             run the conformance kit on every backend"
	@echo "make golden            record the golden files of the formats and the public names"
	@echo "make messages          compile the protobuf messages of etcd's protocol"
	@echo "make soak PART=...     run a long, resumable campaign; without PART, list them"
	@echo "make install           only create the virtual environment, as the other targets do"
	@echo "make lock              update the locked versions in constraints.txt; ARGS=--upgrade takes the newest"
	@echo "make clean             remove the virtual environment and all caches"

install: $(DEV_STAMP)

# Options of the demo: make demo ARGS="--backend lmdb --kills 3"
demo: $(USER_STAMP)
	@$(BIN)/python -m examples.demo $(ARGS)

# ARGS go to pytest: make test ARGS="tests/storage -x"
test: $(DEV_STAMP)
	@$(BIN)/python -m tests.run fast $(ARGS)

test-landing: $(DEV_STAMP)
	@$(BIN)/python -m tests.run landing $(ARGS)

test-slow: $(DEV_STAMP)
	@$(BIN)/python -m tests.run $(if $(PACKAGE),--package $(PACKAGE)) slow $(ARGS)

test-all: $(DEV_STAMP)
	@$(BIN)/python -m tests.run all $(ARGS)

test-macos: $(DEV_STAMP)
	@$(BIN)/python -m tests.macos $(MAKE) demo ARGS=
	@$(BIN)/python -m tests.macos $(MAKE) test

# A test whose program is missing is skipped, and says how to install it. The files with_*.py run only here.
test-etcd: $(DEV_STAMP) $(CLIENTS_STAMP) $(NODE_CLIENT)
	@$(BIN)/python -m pytest -q -rfEs -o python_files='test_*.py with_*.py' tests/etcd $(ARGS)

# The hosts get mosaik as a wheel, as they do from a user. jupyter_client leaves event loops open.
test-hosts: $(HOSTS_STAMP)
	@$(HOSTS_INSTALL) --no-build-isolation --no-deps --force-reinstall .
	@$(HOSTS)/bin/python -m pytest -v -rfEs -W ignore::ResourceWarning -o python_files='with_*.py' tests/hosts $(ARGS)

# It is not part of CI. A test whose engine or privilege is missing is skipped, and says why.
test-deploy: $(DEV_STAMP)
	@$(BIN)/python -m pytest -v -rfEsP -o python_files='with_*.py' tests/deploy/real $(ARGS)

# It needs the package index, and the oldest and the newest supported Python on the path.
test-release: $(DEV_STAMP)
	@$(BIN)/python -m pytest -v -rfEsP tests/deploy/with_*.py tests/deploy/test_files.py $(ARGS)

# It says which programs are missing, and installs Windows' Python into .mosaik/windows.
test-windows: $(DEV_STAMP)
	@$(BIN)/python -m tests.windows $(ARGS)

# Every check runs, so that one failure does not hide the next. mypy runs beside the others.
check: $(DEV_STAMP)
	@mkdir -p .mosaik
	@status=0; check() { echo "== $$*"; "$$@" || status=1; }; \
	check $(BIN)/ruff format --check $(SOURCES); \
	check $(BIN)/ruff check --no-fix $(SOURCES); \
	$(BIN)/mypy >.mosaik/mypy.txt 2>&1 & mypy=$$!; \
	check $(BIN)/basedpyright --pythonpath $(BIN)/python; \
	for system in Darwin Windows; do \
		check $(BIN)/basedpyright --pythonpath $(BIN)/python --pythonplatform $$system mosaik/_system; \
	done; \
	check $(BIN)/lint-imports --no-cache; \
	echo "== $(BIN)/mypy"; wait $$mypy || status=1; cat .mosaik/mypy.txt; \
	exit $$status

# It takes minutes, so `make check` covers only mosaik/_system. The files left out refuse to run there.
PORTABLE = $(shell find mosaik -name '*.py' | grep -Ev 'testing/(storage/worker/|storage/harness/injector|servers/postgres)')
check-systems: $(DEV_STAMP)
	@for system in darwin win32; do echo "== mypy, $$system"; \
		$(BIN)/mypy --platform $$system --cache-dir .mypy_cache/$$system --follow-imports silent $(PORTABLE) || exit; \
	done
	@for system in Darwin Windows; do echo "== basedpyright, $$system"; \
		$(BIN)/basedpyright --pythonpath $(BIN)/python --pythonplatform $$system $(PORTABLE) || exit; \
	done

fix: $(DEV_STAMP)
	$(BIN)/ruff format $(SOURCES)
	$(BIN)/ruff check --fix $(SOURCES)

docs: $(DEV_STAMP) $(DOCS_STAMP)
	@$(BIN)/python -m tests.docs.tables
	@NO_MKDOCS_2_WARNING=1 PATH=$(BIN):$$PATH mkdocs build
	@echo "Open .mosaik/site/index.html. Its search needs a server: $(PYTHON) -m http.server -b 127.0.0.1 -d .mosaik/site"

bench: $(DEV_STAMP)
	@$(BIN)/python -m bench $(ARGS)

# Options: make simulate ARGS="--seed 17 --trace"
simulate: $(DEV_STAMP)
	@$(BIN)/python -m tests.simulation $(ARGS)

# It is not part of CI. Options: make mutate ARGS="raft/lease.py", or ARGS="--sample 50 --seed 7"
mutate: $(DEV_STAMP)
	@$(BIN)/python -m tests.mutation $(ARGS)

# Options: make cards ARGS="--backend sqlite --write"
cards: $(DEV_STAMP)
	@$(BIN)/python -m tests.cards $(ARGS)

# For a release, it needs PostgreSQL, MariaDB and MySQL, as the tests find them.
golden: $(DEV_STAMP)
	@$(BIN)/python -m tests.golden.record

messages: $(DEV_STAMP)
	@$(BIN)/python -m grpc_tools.protoc -Imosaik/etcd -omosaik/etcd/messages.binpb messages.proto

soak: $(DEV_STAMP)
	@$(BIN)/python -m tests.soak $(PART) $(FROM)

# One file serves every platform and Python version. Its environment is separate, because the main one
# cannot be installed while the file contradicts pyproject.toml.
lock:
	@$(PYTHON) -m venv .mosaik/lock
	@.mosaik/lock/bin/python -m pip install --quiet uv
	@.mosaik/lock/bin/uv pip compile --quiet --universal --python-version 3.14 --no-annotate \
		--custom-compile-command 'make lock' --output-file constraints.txt \
		--extra all --group install --group dev --group docs pyproject.toml $(ARGS)

clean:
	rm -rf .mosaik .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache build dist

# An isolated build would not use the locked versions.
$(USER_STAMP):
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14) and "mosaik needs Python 3.14 or newer; name one with PYTHON=...")'
	@echo "Installing mosaik and its backends into $(VENV)" >&2
	@$(PYTHON) -m venv $(VENV)
	@$(INSTALL) pip hatchling editables
	@$(INSTALL) --no-build-isolation --editable '.[all]'
	@touch $@

$(DEV_STAMP): $(USER_STAMP)
	@echo "Installing the tools" >&2
	@$(INSTALL) --group dev
	@touch $@

# Under root, Patroni runs as nobody, who cannot reach a Python in root's home. So the system's is preferred.
$(CLIENTS_STAMP): tests/etcd/tools/requirements.txt | $(USER_STAMP)
	@echo "Installing etcd's clients into $(CLIENTS)" >&2
	@python=/usr/bin/python3; \
		$$python -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || python=$(PYTHON); \
		$$python -m venv --clear --without-pip $(CLIENTS)
	@$(BIN)/python -m pip --python $(CLIENTS)/bin/python install --quiet --requirement $<
	@touch $@

$(HOSTS_STAMP): tests/hosts/requirements.txt
	@echo "Installing the hosts into $(HOSTS)" >&2
	@$(PYTHON) -m venv --clear $(HOSTS)
	@$(HOSTS_INSTALL) pip hatchling
	@$(HOSTS_INSTALL) --requirement $<
	@$(HOSTS_INSTALL) --no-build-isolation '.[all,testing]'
	@touch $@

# Without npm, its test is skipped.
$(NODE_CLIENT): $(CLIENTS_STAMP)
	@! command -v npm >/dev/null || npm install --loglevel=error --ignore-scripts --no-audit --no-fund \
		--prefix $(CLIENTS) etcd3@1.1.2 @grpc/grpc-js@1.14.7

$(DOCS_STAMP): $(USER_STAMP)
	@echo "Installing the documentation tools" >&2
	@$(INSTALL) --group docs
	@touch $@
