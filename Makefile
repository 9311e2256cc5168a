# Every target installs what it needs in .venv first. `make` alone prints the next paragraph.
#
# make run           run the demo: start three brokers, stream records, kill a leader, check that none is lost
# make test          run the tests (JOBS=3 processes; ARGS="-k NAME" selects tests)
# make check         run the linter, the formatter check and the type checker
# make docs          build the site of the documents in build/site; a warning or a broken link fails
# make reference     write the pages of docs/reference that are derived from the source
# make install       install zkserver, kbroker and duolog into ~/.local/bin (PREFIX=~/.local)
#
# make test-long     run the sweeps over seeds and faults, and the tests on asyncio's event loop, all interpreted
# make test-browser  test the console and the site in Chromium, which must be on PATH
# make console-scale measure the console with 2,000 partitions, 10 million records and 100,000 znodes
# make registry-check try the registry with Go and Node clients, under kill -9, and from a wheel
# make sim           run simulations of the servers with random faults (SEEDS=5000)
# make slips         try every slip of an operator with a file or a znode (ARGS='--sample 40' for a part)
# make mutation      change the decisions to delete, one operator at a time: their tests must notice
# make chaos         kill real servers under load (KILLS=200), then inject faults into ensembles (MINUTES=20)
# make cluster-chaos inject faults into three brokers and three zkservers (MINUTES=20)
# make pipeline      kill brokers and transactional programs, and check their output (MINUTES=20)
# make large-repair  damage four bytes of a partition of 2 GB, and measure the space that the repair needs
# make churn         check that brokers' memory becomes flat while topics and clients come and go (an hour)
# make upgrade       upgrade a cluster of an older release under load (ARGS=CHECKOUT, which has a .venv)
# make compose-check check the cluster of docker-compose.yml; needs a Docker engine
# make chart-check   check the Helm chart with Kubernetes' control plane; needs a Docker engine and root
# make testcontainers-check start the image with Testcontainers in four languages; needs a Docker engine
# make chaos-examples check that chaos finds usual bugs and accepts their corrections (ARGS='-n 4')
# make recipes       run the recipes of docs/test/recipes.md, and kill their suites (ARGS=go for a part)
# make walkthrough   follow the README and the tutorial word for word in empty environments (ARGS=--form=uv-wheel)
# make screenshots   take the pictures of the console for the documents; needs Chromium
# make first-use     check the installation, and the speed and the cleanup of the pytest fixtures
# make kazoo         run kazoo's test suite with zkserver (ARGS=--quick for a part, ARGS='--servers 3' for an ensemble)
# make curator       run the tests of Apache Curator's recipes with zkserver (ARGS=TestLeaderLatch for a part)
# make applications  run Flink, Kafka Streams and Patroni across killed leaders (ARGS=flink for a part)
# make compat        compare zkserver with Apache ZooKeeper: its shells, a model of Kafka, the guide's examples
# make kafka-clients run Kafka's clients with kbroker and write docs/use/kafka-clients.md (ARGS='--only aiokafka')
# make connect       run MirrorMaker 2 and Kafka Connect as the documents describe (ARGS='--only standby')
# make originals     test the client, the commands and the registry on Apache's servers (ARGS='--only short')
# make differential  run random programs on both servers and on the originals (parts: differential-zk, -kafka, -avro, -properties)
# make history       record concurrent clients and check the history (ARGS='--server apache')
# make bench         run the benchmarks (bench/README.md)
# make lowest        install the lowest allowed version of each dependency, and run the demo
# make wheels        check that the dependencies have wheels for macOS 13, glibc and musl
# make lock          update requirements.lock
# make clean         delete the environments and caches

PYTHON ?= python3
VENV := .venv
PY := $(VENV)/bin/python
SEEDS ?= 5000
KILLS ?= 200
JOBS ?= 2
# Many tests wait for other processes, so three workers use two cores best.
TEST_JOBS ?= $(if $(filter file,$(origin JOBS)),3,$(JOBS))
MINUTES ?= 20
OPERATIONS ?= 100000
REQUESTS ?= 200000
ARGS ?=
PREFIX ?= $(HOME)/.local

# Tests start hundreds of processes. Without bytecode files, each of them compiles its modules again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: install run test test-long check sim chaos kazoo compat kafka-clients differential history bench lock clean
.PHONY: differential-zk differential-kafka differential-avro cluster-chaos pipeline upgrade compose-check chart-check first-use test-browser console-scale registry-check

# The first target is the default.
.PHONY: help
help:
	@sed -n '3,8s/^# //p' Makefile
	@printf '\nThe top of the Makefile lists the other targets.\n'

# The installation compiles the modules of these lists if there is a C compiler.
# An existing environment keeps its Python, because another one on top of it would break it: see `make clean`.
LISTS := $(wildcard */*/compiled.txt)
COMPILED := $(shell cut -d' ' -f1 $(LISTS) | tr . /)
$(VENV)/ready: pyproject.toml requirements.lock $(LISTS) $(wildcard $(COMPILED:%=*/%.py))
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11) and "duolog needs Python 3.11 or newer: make PYTHON=python3.11 ...")'
	@test -x $(PY) || $(PYTHON) -m venv $(VENV)
	$(PY) -m pip install --quiet --disable-pip-version-check -r requirements.lock
	$(PY) -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation -e .
	@touch $@

# An environment of its own, because many systems do not let pip change the one of the system.
install:
	$(PYTHON) -m venv --clear $(PREFIX)/share/duolog
	$(PREFIX)/share/duolog/bin/python -m pip install --quiet --disable-pip-version-check '.[console,native]'
	@mkdir -p $(PREFIX)/bin
	@for name in zkserver kbroker duolog; do ln -sf $(PREFIX)/share/duolog/bin/$$name $(PREFIX)/bin/$$name; done
	@echo "installed zkserver, kbroker and duolog in $(PREFIX)/bin"

run: $(VENV)/ready
	@$(PY) -m duolog_cluster.demo $(ARGS)

test: $(VENV)/ready
	$(PY) -m pytest -n $(TEST_JOBS) --dist worksteal -m 'not long' $(ARGS)

test-long: $(VENV)/ready
	DUOLOG_COMPILE=never $(PY) -m pytest -n $(TEST_JOBS) --dist worksteal -m long $(ARGS)

# Playwright is large, so only the targets that drive a browser install it.
$(VENV)/browser: $(VENV)/ready tests/browser/requirements.txt
	$(PY) -m pip install --quiet --disable-pip-version-check -r tests/browser/requirements.txt
	@touch $@

test-browser: $(VENV)/browser docs
	$(PY) -m pytest tests/browser/test_*.py $(ARGS)

console-scale: $(VENV)/browser
	$(PY) -m tests.browser.scale $(ARGS)

registry-check: $(VENV)/ready
	$(PY) -m tests.compat.registry $(ARGS)

check: $(VENV)/ready
	$(PY) -m ruff check .
	$(PY) -m ruff format --check .
	$(PY) -m mypy

sim: $(VENV)/ready
	$(PY) -m tests.sim --seeds $(SEEDS) --jobs $(JOBS) $(ARGS)

# Cosmic Ray has many dependencies, which must not replace the locked ones.
$(VENV)/mutation: | $(VENV)/ready
	$(PY) -m pip install --quiet --disable-pip-version-check --target $@ cosmic-ray==8.7.0

.PHONY: slips mutation large-repair
mutation: $(VENV)/mutation
	DUOLOG_COMPILE=never $(PY) -m tests.mutation $(ARGS)

large-repair: $(VENV)/ready
	$(PY) -m tests.faults.large_repair $(ARGS)

slips: $(VENV)/ready
	$(PY) -m tests.sim.cluster.slips --jobs $(JOBS) $(ARGS)

chaos: $(VENV)/ready
	$(PY) -m tests.faults.chaos --kills $(KILLS) $(ARGS)
	$(PY) -m tests.faults.zk_chaos --minutes $(MINUTES)

cluster-chaos: $(VENV)/ready
	$(PY) -m tests.faults.cluster_chaos --minutes $(MINUTES) $(ARGS)

pipeline: $(VENV)/ready
	$(PY) -m tests.faults.pipeline --minutes $(MINUTES) $(ARGS)

.PHONY: churn
churn: $(VENV)/ready
	$(PY) -m tests.faults.churn $(ARGS)

upgrade: $(VENV)/ready
	$(PY) -m tests.faults.rolling_upgrade $(ARGS)

compose-check: $(VENV)/ready
	$(PY) -m tests.deploy.check_compose $(ARGS)

chart-check: $(VENV)/ready
	$(PY) -m tests.deploy.check_chart

.PHONY: testcontainers-check chaos-examples recipes
testcontainers-check: $(VENV)/ready
	$(PY) -m tests.deploy.check_testcontainers $(ARGS)

chaos-examples: $(VENV)/ready
	$(PY) -m tests.compat.chaos $(ARGS)

recipes: $(VENV)/ready
	$(PY) -m tests.compat.recipes $(ARGS)

first-use: $(VENV)/ready
	for check in speed leaks forms pages install; do $(PY) -m tests.first_use $$check || exit; done

.PHONY: walkthrough screenshots
walkthrough: $(VENV)/ready
	$(PY) -m tests.first_use pages $(ARGS)

screenshots: $(VENV)/browser
	$(PY) -m pip install --quiet --disable-pip-version-check pillow==13.0.0
	$(PY) -m tests.browser.screenshots

kazoo: $(VENV)/ready
	$(PY) -m tests.compat.zk.kazoo $(ARGS)

.PHONY: curator applications
curator: $(VENV)/ready
	$(PY) -m tests.compat.zk.curator $(ARGS)

applications: $(VENV)/ready
	$(PY) -m tests.compat.applications $(ARGS)

compat: $(VENV)/ready
	$(PY) -m tests.compat.zk $(ARGS)

kafka-clients: $(VENV)/ready
	$(PY) -m tests.compat.kafka $(ARGS)

.PHONY: connect originals
originals: $(VENV)/ready
	$(PY) -m tests.compat.originals $(ARGS)

connect: $(VENV)/ready
	$(PY) -m tests.compat.connect $(ARGS)

differential: differential-zk differential-kafka differential-avro differential-properties

.PHONY: differential-properties
differential-properties: $(VENV)/ready
	$(PY) -m tests.oracle.properties $(ARGS)

differential-avro: $(VENV)/ready
	$(PY) -m tests.oracle.avro $(ARGS)

differential-kafka: $(VENV)/ready
	$(PY) -m tests.oracle.kafka --requests $(REQUESTS) $(ARGS)
	$(PY) -m tests.oracle.kafka --requests $$(($(REQUESTS) / 4)) --acls $(ARGS)

differential-zk: $(VENV)/ready
	$(PY) -m tests.oracle.zk.differential --operations $(OPERATIONS) $(ARGS)

history: $(VENV)/ready
	$(PY) -m tests.oracle.zk.recorder --prove $(ARGS)

bench: $(VENV)/ready
	$(PY) -m bench $(ARGS)

.PHONY: reference docs
reference: $(VENV)/ready
	$(PY) -m docs.tools.reference

# The site needs only Sphinx, so it has an environment of its own.
.venv-docs/ready: docs/tools/requirements.txt
	$(PYTHON) -m venv --clear .venv-docs
	.venv-docs/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	@touch $@

docs: .venv-docs/ready
	.venv-docs/bin/python -m docs.tools.website

.PHONY: lowest wheels
lowest wheels: $(VENV)/ready
	$(PY) -m tests.deploy.check_dependencies $@

# Pin all dependencies with hashes, for all supported platforms and versions of Python.
lock:
	uv pip compile --quiet --universal --python-version 3.11 --generate-hashes --no-header \
		--no-emit-index-url --group dev --all-extras pyproject.toml -o requirements.lock

clean:
	rm -rf $(VENV) .venv-docs build .venv-kazoo .kafka-clients .pytest_cache .mypy_cache .ruff_cache protocol/_duolog_*
