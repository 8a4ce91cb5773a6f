# docs/building.md describes the targets, and what they need. scripts/stages.mk has the stages of the tests.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c

# Cargo's target directory. The simulated build uses a subdirectory, because its flags differ.
TARGET := $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
# The crates that also build for the simulator. `bench` drives real processes and is not among them.
SIM_CRATES := campanile-model campanile-seam campanile-timer campanile-client campanile-store campanile-raft campanile-runner campanile-server \
	campanile-sim-tests
SIM_PACKAGES := $(addprefix -p ,$(SIM_CRATES))
# With CARGO_INCREMENTAL=1, the optimised simulator also compiles in many small units.
SIM_INCREMENTAL := codegen-units=256 package.campanile-server.codegen-units=256
# A seed has the same outcome in both profiles, so neither has openraft's assertions.
sim-cargo = RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR="$(TARGET)/sim" \
	cargo --config profile.dev.package.openraft.debug-assertions=false \
	$(if $(filter 1,$(CARGO_INCREMENTAL)),$(SIM_INCREMENTAL:%=--config profile.release.%))
# Whether a switch such as FULL=1 is on.
on = $(filter-out 0 no false,$1)
# Many tests wait for nodes, so more of them run at once than there are cores.
run-tests = cargo $(if $(shell command -v cargo-nextest),nextest run --test-threads $$(($$(nproc) + 2)),test) --locked --no-fail-fast
# Derives the OpenAPI document, so that a test can compare it with the committed one.
OPENAPI := --features campanile-server/openapi
WORKSPACE = --workspace $(if $(call on,$(FULL)),$(OPENAPI))
# With these two packages, a selection has the same features as the whole workspace, and reuses its build.
SAME_FEATURES := -p campanile-cli -p campanile-features
# A newer Rust has new warnings, which must not fail a user's run.
DENY = $(if $(or $(filter true,$(CI)),$(filter 1.100.%,$(shell rustc --version))),-D warnings)

export CAMPANILE_BINARY := $(abspath $(TARGET))/debug/campanile
VENV = "$$(scripts/venv.sh)"/bin
# Prints the directory of a program, which it installs if necessary.
find-program = PYTHONPATH=tests $(VENV)/python -m support.programs

# Release builds link RocksDB, libstdc++ and OpenSSL statically.
# RUSTFLAGS, even if empty, replaces the flags of .cargo/local.toml.
# pkg-config never links a system library statically, so OpenSSL's directory is named.
STATIC_SSL := $(dir $(firstword $(wildcard /usr/lib/$(shell uname -m)-*/libssl.a)))
release-env = $(if $(STATIC_SSL),OPENSSL_STATIC=1 OPENSSL_LIB_DIR=$(STATIC_SSL) OPENSSL_INCLUDE_DIR=/usr/include) \
	RUSTFLAGS="$${RUSTFLAGS:-}"
release-cargo = lib=$$(scripts/rocksdb.sh static) && ROCKSDB_LIB_DIR=$$lib ROCKSDB_STATIC=1 $(release-env) cargo
PROFILE := release
# Says how long a first build takes. The arguments are its processor minutes, and its profile's directory.
announce = [ -e "$(TARGET)/$(or $2,$(PROFILE))/campanile" ] || echo "setup: compiling Campanile takes $$(scripts/estimate.sh $1)" >&2
# Puts the binary where the docs say, if cargo's target directory is another.
keep-binary = [ "$(TARGET)" = target ] || { mkdir -p target/$(PROFILE) && install "$(TARGET)/$(PROFILE)/campanile" target/$(PROFILE)/; }

.PHONY: help demo build install install-sim docs package check check-sim test test-long generate console compat sim \
	advisories fix bench bench-full bench-rough bench-micro bench-embedded dev-binary release-binary linux tools setup

define HELP
make demo       Run three nodes under load, and kill the leader during a workflow
make build      Build target/release/campanile
make install    Build it, and install it in ~/.cargo/bin
make test       Show that it works on this machine; FULL=1 runs all that CI does
make test-long  Run the tests with volume and variants
make check      Check formatting, and run clippy and the unit tests
make fix        Apply the formatters and the linters' suggestions
make generate   Generate the gRPC code, the OpenAPI document and the SDKs' types
make sim        Run the simulator's scenarios and 60 seeds; SEEDS=N runs more
make compat     Upgrade clusters of earlier releases to this build
make bench      Run the benchmarks; QUICK=1 uses smaller sizes
make docs       Build the manual as a site in target/manual
make package    Write the tarball, the .deb and the SDKs' packages to target/package

docs/building.md has the other targets.
endef

# The first target, so a bare `make` runs it.
help: export HELP := $(HELP)
help:
	@echo "$$HELP"

include scripts/stages.mk

build: tools
	@$(call announce,$(if $(filter dist,$(PROFILE)),48,24))
	$(release-cargo) build --profile $(PROFILE) --locked -p campanile-cli
	@$(keep-binary)

install: tools
	@$(call announce,24)
	$(release-cargo) install --locked --path cli --target-dir "$(TARGET)"

install-sim: sim-build
	scripts/install-simulator.sh "$(SIMULATOR)" "$${CARGO_INSTALL_ROOT:-$${CARGO_HOME:-$$HOME/.cargo}}"

build-manual = PATH=$$PATH:$$($(find-program) mdbook) $(VENV)/python scripts/manual.py target

docs: dev-binary
	$(build-manual) "$(CAMPANILE_BINARY)"

package: linux sim-build
	$(MAKE) --no-print-directory build PROFILE=dist
	$(build-manual) target/dist/campanile
	scripts/package.sh target/dist/campanile "$(SIMULATOR)" target/package target/manual
	$(VENV)/python scripts/wheels.py target/dist/campanile target/package
	sdk/typescript/scripts/package.sh target/package

demo: $(if $(call on,$(RELEASE)),release-binary,dev-binary)
	"$(if $(call on,$(RELEASE)),target/release/campanile,$(CAMPANILE_BINARY))" demo \
		$(if $(FOR),--for $(FOR:s=)s) $(if $(call on,$(SECURE)),--secure)

# Without `-p`, the crates get the features that they have in the tests, which then reuse them.
dev-binary: setup
	@$(call announce,$$([ -e .cargo/local.toml ] && echo 8 || echo 11),debug)
	cargo build --locked --bin campanile

# Links a prebuilt RocksDB if that saves compiling it. Such a binary needs the cache, so `build` never does.
release-binary: tools
	@prebuilt=$$(scripts/rocksdb.sh prebuilt); \
	if [ -z "$$prebuilt" ]; then $(MAKE) --no-print-directory build; else \
		$(call announce,24); \
		ROCKSDB_LIB_DIR=$$prebuilt $(release-env) cargo rustc --release --locked -p campanile-cli --bin campanile \
			-- "-Clink-arg=-Wl,-rpath,$$prebuilt"; \
		$(keep-binary); \
	fi

check: linux setup
	cargo fmt --all --check
	cargo clippy --workspace $(OPENAPI) --all-targets --locked -- $(DENY)
	$(run-tests) $(WORKSPACE) --lib --bins

check-sim: stories
	"$(SIMULATOR)" sweep --seeds 8

test: linux tools
ifneq ($(call on,$(FULL)),)
	@$(VENV)/python scripts/stages.py $(FULL_STAGES) --beside $(FULL_BESIDE)
else
	@CI= $(VENV)/python scripts/stages.py $(SHORT_STAGES) --beside $(SHORT_BESIDE) \
		--last-line '`make test FULL=1` adds the linters, and a test of every promise, route, verb and SDK.'
endif

test-long: linux tools
	@$(VENV)/python scripts/stages.py $(LONG_STAGES) --beside $(LONG_BESIDE)

generate: setup
	UPDATE_GOLDEN=1 cargo test --workspace --locked --test generated
	UPDATE_GOLDEN=1 cargo test $(SAME_FEATURES) -p campanile-server $(OPENAPI) --locked --lib the_committed_document
	$(MAKE) test-build
	venv=$(VENV) && PYTHONPATH=tests $$venv/python -m support.nodes | \
		$$venv/python sdk/python/generate.py sdk/python/src/campanile
	scripts/npm.sh sdk/typescript run generate -- "$(CAMPANILE_BINARY)"

# Cargo notices a changed file of the console, but not a new one.
console:
	scripts/npm.sh server/console run build
	touch server/src/transport/console.rs

# A cluster rolls from the last release to this build and back. One of release 0.2 is upgraded by a stop.
compat: dev-binary
	last=$$(scripts/build-release.sh b0a176d); \
	oldest=$$(scripts/build-release.sh a1c7896); \
	PYTHONPATH=tests python3 tests/compat/mixed.py "$$last" "$(CAMPANILE_BINARY)"; \
	PYTHONPATH=tests python3 tests/compat/levels.py "$$oldest" "$$last" "$(CAMPANILE_BINARY)"

sim: stories scenarios regressions sweep sim-usage cost

# This needs the network, so no test runs it.
advisories:
	@if ! cargo deny --version >/dev/null 2>&1; then \
		echo "advisories: could not run, cargo-deny is not installed (cargo install --locked cargo-deny)"; \
	elif ! cargo deny fetch db >/dev/null 2>&1; then \
		echo "advisories: could not run, the advisory database cannot be fetched"; \
	else \
		cargo deny --locked check advisories; \
	fi

fix: setup
	cargo clippy --workspace $(OPENAPI) --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
	$(VENV)/ruff check --fix
	$(VENV)/ruff format

bench-full: FULL = 1
bench bench-full: build
	mkdir -p target/bench
	target/release/campanile bench $(if $(QUICK),--quick) $(if $(FULL),--full) --out target/bench/report.json | tee target/bench/report.md

bench-rough: test-build
	$(VENV)/pytest -qs tests/long/bench_rough.py

bench-micro: tools
	$(release-cargo) bench --locked -p campanile-model -p campanile-timer -p campanile-store

bench-embedded: tools
	$(release-cargo) bench --locked -p campanile --bench embedded

linux:
	@[ "$$(uname)" = Linux ] || { echo 'tests, packages and the simulator need Linux; here, use `make build` or `make demo`' >&2; exit 1; }

tools:
	@scripts/setup.sh

# After this, plain cargo commands in this checkout link the same RocksDB in every profile.
setup: tools
	@scripts/rocksdb.sh configure
