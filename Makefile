# Every target installs what it needs and this machine lacks; `make help` lists them.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help run test test-long packages lint bench fuzz

# sudo keeps neither the PATH nor the home of whoever called it, so look where rustup put Rust.
ifeq ($(shell command -v cargo 2>/dev/null),)
RUST_HOME := $(shell getent passwd "$${SUDO_USER:-$$(id -un)}" | cut -d: -f6)
export PATH := $(PATH):$(RUST_HOME)/.cargo/bin
export RUSTUP_HOME ?= $(RUST_HOME)/.rustup
endif

# The demo keeps its database and state below this folder and writes nothing outside the clone.
STANDALONE := $(CURDIR)/target/standalone

help: ## List these targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 12

run: ## Build the demo and run it: agent and collector in one process on this machine
	@scripts/install-build-parts
	@[[ -e target/debug/ceilometer-ha-standalone ]] || echo 'The first build takes about three minutes on two cores.'
	cargo build --bins
	@mkdir -p '$(STANDALONE)'
	@echo
	@echo 'The agent and the collector run in one process now; Ctrl-C ends it. Look at it with'
	@echo '  export OS_DEFAULT__STATE_PATH=$(STANDALONE)'
	@echo '  target/debug/compute-ha status --config-file ceilometer_ha.conf'
	@echo 'or in a browser at http://127.0.0.1:8780/'
	@echo
	@OS_DEFAULT__STATE_PATH='$(STANDALONE)' exec \
		target/debug/ceilometer-ha-standalone --config-file ceilometer_ha.conf

test: ## Run every test but those with whole hosts; needs root
	@scripts/install-build-parts
	@scripts/install-test-parts
	cargo nextest run

test-long: packages ## Build the packages and try them on whole hosts; needs root
	@scripts/install-test-parts
	@scripts/install-host-parts
	cargo nextest run --profile long

packages: ## Build the Debian packages into target/packages
	@scripts/build-packages

lint: ## Check format and lints
	@scripts/install-build-parts
	@scripts/install-test-parts
	cargo fmt --check
	cargo fmt --check --manifest-path fuzz/Cargo.toml
	cargo clippy --all-targets -- -D warnings
	@# The fuzzer has dependencies and a lock of its own, which a change of ours makes stale.
	@scripts/install-packages g++
	cargo check --locked --manifest-path fuzz/Cargo.toml --target-dir target
	@# Each package links only what it needs, so each must build alone.
	for part in agent collector decider; do \
		cargo clippy --no-default-features --features $$part --lib --bins -- -D warnings; \
	done

bench: ## Run the benchmarks
	@scripts/install-build-parts
	@scripts/install-packages libjemalloc2
	cargo bench

fuzz: ## Fuzz each target for a minute; scripts/fuzz does one for as long as you like
	@for target in $(basename $(notdir $(wildcard fuzz/fuzz_targets/*.rs))); do \
		scripts/fuzz $$target 60; \
	done
