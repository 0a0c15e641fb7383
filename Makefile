# Every target sets itself up in .venv; nothing outside this folder is needed but Python 3.11+, make and git.
# All checkouts share the compiled guards in ~/.cache/nodegate, and the tests' programs and Debian hosts in ~/.cache/nodegate-tests.
.DEFAULT_GOAL := help
SHELL := /bin/bash
VENV := .venv/bin
# With it, each process would compile nodegate and its libraries again.
unexport PYTHONDONTWRITEBYTECODE
INPUTS := pyproject.toml constraints.txt scripts/setup tests/js/package-lock.json src/nodegate/__init__.py

GUARD := src/nodegate/haproxy/guard

.venv/.ready-bench: $(INPUTS) .venv/.ready-dev
	@scripts/setup bench

.PHONY: help demo guard setup setup-core test test-core test-changed test-extended test-consistency test-haproxy test-system test-all explore check docs bench dist fuzz image clean format

help: ## show this list
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 18

.venv/.ready-run: $(INPUTS)
	@scripts/setup run

.venv/.ready-check: $(INPUTS)
	@scripts/setup check

.venv/.ready-docs: $(INPUTS)
	@scripts/setup docs

.venv/.ready-core: $(INPUTS) .venv/.ready-check .venv/.ready-docs
	@scripts/setup core

.venv/.ready-dev: $(INPUTS) .venv/.ready-core
	@scripts/setup dev

.venv/.ready-system: $(INPUTS) .venv/.ready-dev
	@scripts/setup system

setup-core: .venv/.ready-core guard

setup: .venv/.ready-dev guard ## install what the extended suite needs, including Debian packages

# The script does nothing if the library matches its sources.
guard:
	@$(VENV)/python scripts/build_guard.py

demo: .venv/.ready-run guard ## five simulated nodes behind a gateway, and what happens to them
	@$(VENV)/nodegate demo

# The hash seed decides the order of sets, and thereby some generated examples.
SEED := 1
WORKERS := 4
TEST_ENV = PYTHONHASHSEED=$(SEED)
TEST_OPTIONS = -n $(WORKERS) --dist worksteal --randomly-seed=$(SEED)
PYTEST = $(TEST_ENV) $(VENV)/pytest $(TEST_OPTIONS)
# These tests have time limits, so they run one at a time.
CONSISTENCY := --suite consistency -n 0

test: .venv/.ready-check guard ## the quick suite: no root, no system packages
	@$(PYTEST) --suite quick --max-examples 10 $(ARGS)

test-core: setup-core ## the scenarios of CI, a short run of the checker, and an upgrade
	@$(PYTEST) --core --suite extended $(ARGS)
	@$(PYTEST) --core $(CONSISTENCY) $(ARGS)

SINCE := HEAD
test-changed: setup ## what the changes since SINCE=REV need; by default, the uncommitted ones
	@$(PYTEST) --since '$(SINCE)' --suite quick --suite extended $(ARGS)
	@$(PYTEST) --since '$(SINCE)' $(CONSISTENCY) $(ARGS)

test-extended: setup ## all scenarios of the gateway, and the properties with all their examples
	@$(PYTEST) --suite extended $(ARGS)

test-consistency: setup ## the consistency checker, and an upgrade under load; needs an idle machine
	@$(PYTEST) $(CONSISTENCY) $(ARGS)

HAPROXY := debian-experimental
test-haproxy: setup ## the extended suite on HAPROXY=NAME; by default, the newest
	@$(PYTEST) --haproxy $(HAPROXY) --suite extended $(ARGS)

test-system: .venv/.ready-system guard ## whole systems: hosts, OpenStack, images, long outages, geth and CometBFT
	@$(PYTEST) --suite system --strict-skips --durations=15 $(ARGS)

test-all: test test-extended test-consistency test-system ## all four suites

explore: SEED := $(shell echo $$((RANDOM * 32768 + RANDOM)))
explore: .venv/.ready-system guard ## the randomised tests with a new seed, or SEED=N, and 20 times the examples
	@echo "To repeat this run: make explore SEED=$(SEED)"
	@$(PYTEST) --explore=20 --timeout=0 $(ARGS)

check: .venv/.ready-check ## types, style, import contracts, the Ansible role
	@$(VENV)/ruff format --check .
	@$(VENV)/ruff check .
	@$(VENV)/python -m ziglang fmt --check $(GUARD)
	@! LC_ALL=C.UTF-8 grep -rnE --include='*.zig' '^.{121}' $(GUARD) || { echo "Zig lines may have 120 columns" >&2; exit 1; }
	@$(VENV)/mypy
	@$(VENV)/lint-imports --no-logo
	@PATH="$(CURDIR)/$(VENV):$$PATH" ansible-lint --offline -qq src/nodegate/host/provision/role

format: .venv/.ready-check ## put the code into its form, the references into the manual, the dashboards into the chart
	@$(VENV)/ruff format .
	@$(VENV)/ruff check --fix .
	@$(VENV)/python -m ziglang fmt $(GUARD)
	@$(VENV)/python scripts/reference.py
	@$(VENV)/python scripts/contract.py
	@$(VENV)/nodegate render grafana --output deploy/chart > /dev/null 2>&1 && rm -rf deploy/chart/provisioning deploy/chart/*/*.kept-*

docs: .venv/.ready-docs ## the manual as a site with search, in build/site
	@$(VENV)/python scripts/site/build.py && echo "Open $(CURDIR)/build/site/index.html"

bench: .venv/.ready-bench guard ## figures, as a table and in bench/results/
	@$(VENV)/python -m bench $(ARGS)

fuzz: .venv/.ready-dev guard ## look for input that the guard fails on, for an hour or ARGS seconds
	@$(VENV)/python scripts/fuzz_guard.py $(ARGS)

dist: .venv/.ready-check ## the files of a release, in dist/: a wheel for each architecture, and the sdist
	@rm -rf dist
	@$(VENV)/hatchling build --target sdist
	@for machine in x86_64 aarch64; do GUARD_MACHINE=$$machine $(VENV)/hatchling build --target wheel || exit; done

IMAGE = nodegate:$(shell sed -n 's/^__version__ = "\(.*\)"/\1/p' src/nodegate/__init__.py)

image: ## the container image, and how to publish it
	@for each in docker podman buildah; do $$each info > /dev/null 2>&1 && builder=$$each && break; done; \
	test -n "$$builder" || { echo "start Docker, or install podman or buildah" >&2; exit 1; }; \
	DOCKER_BUILDKIT=1 $$builder build --tag $(IMAGE) . && \
	printf '%s\n' "To publish it:" "  $$builder tag $(IMAGE) registry.example.org/$(IMAGE)" "  $$builder push registry.example.org/$(IMAGE)"

clean: ## remove everything that these targets made
	@rm -rf .venv .cache build dist tests/js/node_modules .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
