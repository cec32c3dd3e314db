# Every target installs its missing prerequisites; `make help` lists the targets.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help programs demo run test test-system test-long test-servers test-hosts test-fresh check-features check-msrv release packages rpm docs lint check-deps bench fuzz

# sudo keeps neither the PATH nor the home of whoever called it, so look where rustup put Rust.
ifeq ($(shell command -v cargo 2>/dev/null),)
RUST_HOME := $(shell getent passwd "$${SUDO_USER:-$$(id -un)}" | cut -d: -f6)
export PATH := $(PATH):$(RUST_HOME)/.cargo/bin
export RUSTUP_HOME ?= $(RUST_HOME)/.rustup
endif

# `make run` keeps its database and state below this folder and writes nothing outside the clone.
STANDALONE := $(CURDIR)/target/standalone
SERVERS := $(CURDIR)/target/servers
MSRV := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
CARGO_DENY := cargo-deny-0.19.0
# The modules in a system test's path choose its target; see tests/README.md. nextest's default filter omits `long`.
SLOW_TESTS := binary(system) and test(/(^|::)slow::/)
QUICK_TESTS := not (binary(system) or binary(cloud)) or (test(/(^|::)quick::/) and not ($(SLOW_TESTS)))

help: ## List these targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 14

programs:
	@scripts/install-build-parts
	@[[ -e target/debug/ceilometer-ha-standalone ]] || echo 'The first build takes three to six minutes on two cores.'
	cargo build --package ceilometer-ha --bins

demo: programs ## Watch a failover among simulated hosts at http://127.0.0.1:8780/
	@mkdir -p target/tmp
	@TMPDIR=target/tmp exec target/debug/ceilometer-ha-standalone --demo

run: programs ## Monitor this machine: agent, collector, decider and dashboard in one process
	@mkdir -p '$(STANDALONE)'
	@echo
	@echo 'The agent, collector and decider are running in one process; press Ctrl-C to stop. See the status with'
	@echo '  export OS_DEFAULT__STATE_PATH=$(STANDALONE)'
	@echo '  target/debug/compute-ha status --config-file ceilometer_ha.conf'
	@echo 'or in a browser at http://127.0.0.1:8780/'
	@echo
	@OS_DEFAULT__STATE_PATH='$(STANDALONE)' exec \
		target/debug/ceilometer-ha-standalone --config-file ceilometer_ha.conf

test: ## Run the tests that need no root and no server
	@scripts/install-build-parts
	@scripts/install-test-parts quick
	cargo nextest run --no-run
	@scripts/with-ping cargo nextest run --profile quick --filterset '$(QUICK_TESTS)'

test-system: ## Run the tests with real servers, namespaces and a browser; needs root
	@scripts/install-build-parts
	@scripts/install-test-parts
	@cargo nextest run --filterset 'not ($(QUICK_TESTS)) and not ($(SLOW_TESTS))'

test-long: check-features check-msrv test-servers test-hosts test-fresh ## Run the next five targets; needs root and micromamba

check-features: ## Check that each package's programs and the fuzz targets build alone
	@scripts/install-build-parts
	@scripts/install-test-parts tools
	@# The fuzzer has dependencies and a lock of its own, which a change of ours makes stale.
	@scripts/install-packages g++
	cargo check --locked --manifest-path fuzz/Cargo.toml --target-dir target
	for part in agent collector decider; do \
		cargo clippy --package ceilometer-ha --no-default-features --features $$part --lib --bins -- -D warnings; \
	done

check-msrv: ## Check the build with the oldest supported Rust, which must be the active toolchain
	@scripts/install-build-parts
	@[[ $$(rustc --version) == 'rustc $(MSRV).'* ]] || { echo 'Run this with RUSTUP_TOOLCHAIN=$(MSRV).' >&2; exit 1; }
	cargo check --locked

test-servers: ## Run long simulations and the tests against other server versions and the latest release
	@scripts/install-build-parts
	@scripts/install-test-parts
	@scripts/install-conda-parts mysql-8.4 mysql-9.6 rabbitmq-3.13 rabbitmq-4.2 rabbitmq-4
	@scripts/install-newer-mariadb
	target/openstack/venv/bin/python tests/policies/check.py target/policies
	scripts/build-release latest
	@# Cargo does not notice that a Git dependency changed its commit if the target directory is shared.
	cargo clean --workspace --target-dir target/installed/build
	cargo install --force --locked --debug --git 'file://$(CURDIR)' --root target/installed --target-dir target/installed/build ceilometer-ha
	cargo nextest run --filterset '$(SLOW_TESTS)'
	cargo nextest run --profile long --filterset 'not (binary(hosts) or test(/^long::kolla::/))'
	CEILOMETER_HA_TEST_MYSQL='$(SERVERS)/mysql-8.4' cargo nextest run --profile mysql
	PATH='$(SERVERS)/mariadb-11/bin':"$$PATH" cargo nextest run --profile mariadb
	CEILOMETER_HA_TEST_RABBITMQ='$(SERVERS)/rabbitmq-4' cargo nextest run --profile rabbitmq
	for version in 3.13 4.2; do \
		CEILOMETER_HA_TEST_RABBITMQ='$(SERVERS)'/rabbitmq-$$version \
			cargo nextest run --profile long --test cloud returns_before_its_member; \
	done

test-hosts: release ## Build the packages and test them on whole hosts
	@scripts/install-test-parts
	@scripts/install-host-parts
	@scripts/install-kolla-parts
	scripts/build-release-packages latest
	cargo nextest run --profile long --filterset 'binary(hosts) or test(/^long::kolla::/)'

test-fresh: ## Run the README's commands in a new Debian root file system
	@scripts/test-fresh-machine

release: ## Build the Debian and RPM packages and the playbook, with checksums, into target/dist
	@scripts/build-dist

packages: ## Build the Debian packages into target/packages
	@scripts/build-packages

rpm: ## Build the RPM packages into target/rpm
	@scripts/build-rpm

docs: ## Build the manual as a searchable site in target/docs/site, and check its links; needs micromamba
	@scripts/install-packages python3
	@scripts/build-docs

lint: ## Check format and lints
	@scripts/install-build-parts
	@scripts/install-test-parts tools
	cargo fmt --all --check
	cargo fmt --check --manifest-path fuzz/Cargo.toml
	scripts/lint-scripts
	cargo clippy --all-targets -- -D warnings

check-deps: ## Check the dependencies' licences and sources; needs micromamba
	@scripts/install-build-parts
	@scripts/install-conda-parts $(CARGO_DENY)
	'$(SERVERS)/$(CARGO_DENY)/bin/cargo-deny' --locked check --config .config/deny.toml licenses bans sources $(DENY_CHECKS)

bench: ## Run the benchmarks
	@scripts/install-build-parts
	@scripts/install-packages libjemalloc2 time
	cargo bench

fuzz: ## Fuzz each target for a minute; scripts/fuzz does one for as long as you like
	@for target in $(basename $(notdir $(wildcard fuzz/fuzz_targets/*.rs))); do \
		scripts/fuzz $$target 60; \
	done
