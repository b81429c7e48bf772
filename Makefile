# Entry points for users and CI. The logic is in the modules that they call.
.PHONY: demo demo-bgp test test-quick test-all test-long test-oldest test-nftables
.PHONY: test-code test-units test-parts test-lab test-kernel test-cluster test-helm test-versions compare-apiserver lint lab cluster down clean
.PHONY: bench generate docs parity image release

PYTHON := .venv/bin/python
# Tests that mostly wait get one more worker than there are CPUs; a further one would only add an idle lab.
# Tests of one file share a lab, so they stay on one worker.
TWO_BY_TWO := --numprocesses 2 --dist worksteal
THREE_BY_THREE := --numprocesses 3 --dist worksteal
FILE_BY_FILE := --numprocesses 3 --dist loadfile --no-loadscope-reorder
# Tests are compiled once, not by each of the processes that run them.
unexport PYTHONDONTWRITEBYTECODE
# Files that need no shared lab come first, so that none idles.
# In each group the longest lead, so that no process works alone at the end. Each is named once, or pytest sorts them again.
OWN_LAB := $(patsubst %,tests/e2e/test_%.py,migration wheel tutorial teardown speaker_process)
INTEROP := $(wildcard tests/interop/test_*.py)
LONGEST := $(patsubst %,tests/e2e/test_%.py,metallb_bgp handover service_address bgp doctor partition troubleshooting)
FIRST := $(OWN_LAB) $(INTEROP) $(LONGEST)
IN_THE_LAB := $(FIRST) $(filter-out $(FIRST),$(wildcard tests/e2e/test_*.py tests/networks/test_*.py))
# In `make test`, the guest kernel holds up no worker of the lab, and Helm's rollouts are awaited on a second cluster.
# The long variants of those need a quiet machine, so they stay at the end of the first, as they do on a cluster of the user's.
OWN_PARTS := $(if $(METALLB_LONG_TESTS)$(METALLB_CLUSTER),,test-helm) test-kernel
SET_UP := set-up-python set-up-demo set-up-demo-bgp set-up set-up-cluster set-up-cluster-tests set-up-tests
SET_UP_DONE := $(addprefix --assume-old=,$(SET_UP))
SIDE_BY_SIDE := $(PYTHON) -m tools.run_tests $(SET_UP_DONE)
.PHONY: $(SET_UP)
.DEFAULT_GOAL := set-up

# Each makes .venv and installs these groups of requirements/debian.txt. Those for tests also make the downloads in advance.
set-up-python:        PACKAGES :=
set-up-demo:          PACKAGES := demo
set-up-demo-bgp:      PACKAGES := demo routers
set-up:               PACKAGES := demo routers lab
set-up-cluster:       PACKAGES := demo cluster
set-up-cluster-tests: PACKAGES := demo routers lab cluster
set-up-tests:         PACKAGES := demo routers lab cluster tests
$(SET_UP):
	@sh tools/set-up.sh $(PACKAGES)
	@$(if $(filter %-tests,$@),$(PYTHON) -m lab.cluster.binaries)
	@$(if $(filter set-up-tests,$@),$(PYTHON) -m tests.guest_image)

demo: set-up-demo  ## the main job in the lab, from nothing to failover; KEEP=1 leaves the lab up
	@$(PYTHON) -m lab demo $(if $(KEEP),--keep)

demo-bgp: set-up-demo-bgp  ## the same over BGP, through two routers; KEEP=1 leaves the lab up
	@$(PYTHON) -m lab demo --bgp $(if $(KEEP),--keep)

lab: set-up  ## bring the lab up and leave it up
	@$(PYTHON) -m lab up

cluster: set-up-cluster  ## Kubernetes with containers, and metallb-py installed, until `make down`; KUBERNETES=1.29.4, PROXY_MODE=nftables, NODES=2, STACKED=1
	@$(PYTHON) -m lab.cluster up $(if $(KUBERNETES),--kubernetes=$(KUBERNETES)) $(if $(PROXY_MODE),--proxy-mode=$(PROXY_MODE)) \
		$(if $(NODES),--nodes=$(NODES)) $(if $(STACKED),--stacked)

down: set-up-python
	@$(PYTHON) -m lab down

# A cluster or lab uses CPU for as long as it runs. So each runs beside parts of low priority, which do not prolong it.
test: set-up-tests  ## lint, and all but the long tests and the upgrades, as far as this machine allows
	@SPLIT_OFF='$(OWN_PARTS)' $(SIDE_BY_SIDE) test-cluster test-parts $(OWN_PARTS) lint test-units test-lab

test-quick: set-up-python  ## the unit tests alone, without coverage; needs no root
	@$(PYTHON) -m pytest --quiet $(TWO_BY_TWO) tests/unit

test-all: set-up-tests  ## everything, in two hours or more: the real cluster with the oldest Kubernetes and with nftables, then test-long
	@$(MAKE) --no-print-directory --jobs=1 --keep-going $(SET_UP_DONE) test-oldest test-nftables test-long

test-long: set-up-tests  ## `make test` with the long tests, the upgrades and, where Go is installed, MetalLB's own programs
	@METALLB_LONG_TESTS=1 $(PYTHON) -m tests.programs
	@METALLB_LONG_TESTS=1 METALLB_UPGRADE_TESTS=1 $(MAKE) --no-print-directory $(SET_UP_DONE) test

test-oldest: set-up-cluster-tests
	@$(PYTHON) -m tools.version_matrix --only=oldest-iptables

test-nftables: set-up-cluster-tests
	@$(PYTHON) -m tools.version_matrix --only=newest-nftables

test-code: test-units test-parts  ## the CPU-bound tests; they run at low priority because the lab is timing-sensitive

test-units: set-up-tests
	@nice $(PYTHON) tools/covered.py $(TWO_BY_TWO) tests/house tests/unit

test-parts: set-up-tests
	@nice $(PYTHON) -m pytest $(THREE_BY_THREE) tests/integration tests/properties tests/simulation tests/fuzz

test-lab: set-up-tests
	@$(PYTHON) -m pytest $(FILE_BY_FILE) $(if $(filter test-kernel,$(SPLIT_OFF)),-m 'not kernel') $(IN_THE_LAB)

test-kernel: set-up-tests  ## those of test-lab that may need the guest kernel
	@$(PYTHON) -m pytest -m kernel $(IN_THE_LAB)

test-cluster: set-up-cluster-tests  ## on the real cluster; every failure costs a new cluster, so it gives up after three
	@$(PYTHON) -m pytest --maxfail=3 $(if $(filter test-helm,$(SPLIT_OFF)),--ignore=tests/cluster/test_helm.py) tests/cluster

test-helm: set-up-cluster-tests  ## those of test-cluster that upgrade a Helm release
	@$(PYTHON) -m pytest tests/cluster/test_helm.py

test-versions: set-up-cluster-tests  ## the same on the oldest and newest Kubernetes, with iptables and nftables, plus upgrade and rollback
	@$(PYTHON) -m tools.version_matrix

compare-apiserver: set-up-python  ## send the same requests to the simulations' fake API server and a real one
	@$(PYTHON) -m pytest tests/simulation/test_fake_api.py

lint: set-up-python
	@nice .venv/bin/ruff check .
	@nice .venv/bin/ruff format --check .
	@nice .venv/bin/mypy
	@nice .venv/bin/lint-imports

image: set-up-python  ## the container image as dist/*.tar; ARCH=amd64 or arm64 if it is not this machine's, IMAGE=… for another name
	@$(PYTHON) -m release image $(if $(ARCH),--architecture=$(ARCH)) $(if $(IMAGE),--name=$(IMAGE))

release: set-up-python  ## the release files in dist/: images, metallb-py.yaml, lbctl, checksums
	@$(PYTHON) -m release all --architecture=amd64 --architecture=arm64 $(if $(IMAGE),--name=$(IMAGE))

bench: set-up-tests  ## timings, for a quiet machine; the first table has MetalLB beside it where METALLB_BIN names its programs
	@$(PYTHON) -m bench.versus_metallb
	@$(PYTHON) -m bench.controller
	@$(PYTHON) -m bench.memberlist
	@$(PYTHON) -m bench.layer2
	@$(PYTHON) -m bench.addresses
	@$(PYTHON) -m bench.bfd
	@$(PYTHON) -m bench.bgp

generate: set-up-python  ## regenerate the CRDs, the chart's files and the reference pages
	@$(PYTHON) -m cli generate
	@$(PYTHON) -m release.chart
	@$(PYTHON) -m release.manual

docs:  ## the manual as a site, dist/manual; a broken link fails. Needs no root
	@sh tools/docs.sh

parity: set-up-tests  ## run the tests that have titles, and write docs/development/metallb-parity.md and bgp-interop.md
	@$(PYTHON) -m pytest -m "parity or interop" --parity tests

clean:
	@if [ -x $(PYTHON) ]; then $(PYTHON) -m lab down || true; fi
	rm -rf .venv .lab build dist *.egg-info .mypy_cache .pytest_cache .ruff_cache .import_linter_cache .hypothesis .coverage*
