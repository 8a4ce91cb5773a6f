# docs/building.md describes the targets, and what they need.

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
DENY = $(if $(or $(filter true,$(CI)),$(filter 1.95.%,$(shell rustc --version))),-D warnings)

export CAMPANILE_BINARY := $(abspath $(TARGET))/debug/campanile
VENV = "$$(scripts/venv.sh)"/bin
# Prints the directory of a program, which it installs if necessary.
find-program = PYTHONPATH=tests $(VENV)/python -m support.programs

# Release builds link RocksDB and OpenSSL statically. RUSTFLAGS, even if empty, replaces the flags of .cargo/local.toml.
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

# The three sizes of the tests. Each stage is a target. Those of the simulator run beside the others, at a lower priority.
# `make test` shows that the product works on this machine.
SHORT_STAGES := format short-build unit-short pytest-short
SHORT_BESIDE := sim-short-build simulate sim-short
# `make test FULL=1` has a test of every promise, route, verb and SDK.
FULL_STAGES := lint test-build unit doc-tests pytest
FULL_BESIDE := lint-sim sim-build stories scenarios-short sweep-short sim-usage cost
# `make test-long` has volume and variants.
RELEASES := e1d1429 2f2ea2f 330acc1 a1c7896
LONG_STAGES := test-build unit-long properties rustdoc $(RELEASES:%=compat-%) \
	pytest-long operations-long brokers-long kubernetes month orders check-macos arm64
LONG_BESIDE := sim-build sim-usage-long sim-unit books scenarios regressions hunt sweep-1 sweep-2 sweep-3

.PHONY: $(SHORT_STAGES) $(SHORT_BESIDE) $(FULL_STAGES) $(FULL_BESIDE) $(LONG_STAGES) $(LONG_BESIDE) \
	build install install-sim docs package demo check check-sim test test-long usage jobs brokers operations openapi sdks \
	grpc plugins console console-test generate compat sim sweep licences advisories fix bench bench-full bench-micro \
	bench-embedded bench-rough tools setup dev-binary release-binary linux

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

properties: test-build
	scripts/properties.sh $(SEED)

format: tools
	@if cargo fmt --version >/dev/null 2>&1; then cargo fmt --all --check; else echo "rustfmt is not installed"; fi
	$(VENV)/ruff check --no-cache
	$(VENV)/ruff format --check --no-cache

# The only files with unsafe code.
UNSAFE := tools/bench/src/cluster/launcher.rs tools/globals/src/allocator.rs cli/src/commands/serve.rs \
	raft/tests/memory.rs crates/connectors/src/kafka/native.rs crates/runner/src/process/child.rs sim-tests/src/world/allocator.rs

lint: setup
	cargo fmt --all --check
	@git rev-parse --git-dir >/dev/null
	@! git grep -nw unsafe -- '*.rs' $(foreach file,$(UNSAFE),':!$(file)') || { echo 'unsafe code outside the files that may have it'; exit 1; }
	cargo clippy --workspace $(OPENAPI) --all-targets --locked -- $(DENY)

rustdoc: setup
	RUSTDOCFLAGS="$(DENY)" cargo doc --workspace --lib --no-deps --locked --keep-going

# The release profile shares its macros and build scripts with `sim-build`.
lint-sim: tools
	$(sim-cargo) clippy --release --locked $(SIM_PACKAGES) -- $(DENY)

# Builds the tests with the binary, so that all of them share one build of each dependency.
test-build: linux setup
	cargo build $(WORKSPACE) --locked --bins --tests --example conformance --example service

unit: test-build
	$(if $(call on,$(FULL)),PATH=$$PATH:$$($(find-program) beanstalkd)) $(run-tests) $(WORKSPACE) --lib --bins --tests

doc-tests: test-build
	cargo test $(WORKSPACE) --doc --locked

# The tests of the core, of whole nodes and of released programs. Of the binary's, only those that kill nodes are run.
CORE_TESTS := $(SAME_FEATURES) $(addprefix -p campanile-,model timer store raft) --lib
NODE_TESTS := --workspace $(addprefix --test ,schedules engine_conformance snapshots replica node released)

short-build: linux setup
	cargo build --locked $(NODE_TESTS) --test binary
	cargo test --locked --no-run $(CORE_TESTS)

unit-short: short-build
	status=0; \
	$(run-tests) $(CORE_TESTS) || status=1; \
	$(run-tests) $(NODE_TESTS) || status=1; \
	$(run-tests) --workspace --test binary crash:: || status=1; \
	exit $$status

# The ignored tests, which have volume, except those of `books`.
unit-long: test-build
	cargo test $(WORKSPACE) --locked --no-fail-fast --lib --bins --tests -- --ignored --skip all_histories_of_four

# The tests with real nodes, and the linters of everything but Rust. The targets below run parts of them.
pytest: test-build
	$(VENV)/pytest -m 'not long' $(ARGS)

# These install nothing but Python packages.
pytest-short: short-build
	$(VENV)/pytest -m short $(ARGS)

usage jobs brokers operations openapi grpc plugins: test-build
	$(VENV)/pytest -m 'not long' tests/$@

sdks: test-build
	$(VENV)/pytest -m 'not long' sdk/python/tests tests/typescript tests/go tests/conformance

console-test: test-build
	$(VENV)/pytest -m 'not long' tests/console

licences:
	$(VENV)/pytest tests/lint -k licences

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

# Clusters of earlier releases and this build, upgraded and rolled back.
compat: $(RELEASES:%=compat-%)

$(RELEASES:%=compat-%): compat-%: dev-binary
	old=$$(scripts/build-release.sh $*); \
	PYTHONPATH=tests python3 tests/compat/mixed.py "$$old" "$(CAMPANILE_BINARY)"; \
	PYTHONPATH=tests python3 tests/compat/levels.py "$$old" "$(CAMPANILE_BINARY)"

# The long pytest tests that have no stage of their own.
pytest-long: test-build
	$(VENV)/pytest -m long $(addprefix --ignore=tests/,operations brokers kubernetes long)

operations-long brokers-long: test-build
	$(VENV)/pytest -m long tests/$(@:-long=)

month: test-build
	$(VENV)/pytest tests/long/test_month.py

# 1,000 orders on real nodes.
orders: test-build
	$(VENV)/pytest tests/long/test_orders.py

# These install their toolchains in the cache, and build in `cross` in the target directory.
arm64 check-macos: linux tools
	$(VENV)/pytest -n0 -s tests/long/test_platforms.py -k $(@:check-%=%)

# The Helm chart in a real Kubernetes API server.
kubernetes: test-build
	$(VENV)/pytest -n0 tests/kubernetes

# The simulator is built with optimisations. It reads its commit id from a file next to the binary.
SIMULATOR = $(abspath $(TARGET))/sim/release/campanile-sim
SEEDS ?= 60

sim-build: linux tools
	$(sim-cargo) build --release --locked -p campanile-sim-tests
	@git rev-parse --short HEAD > "$(SIMULATOR).commit" 2>/dev/null || true
	@mkdir -p target/sim/release
	@[ "$(TARGET)" = target ] || cp -f "$(SIMULATOR)" "$(SIMULATOR).commit" target/sim/release/
	@echo "$(SIMULATOR)"

# An unoptimised simulator compiles in a fraction of the time, and is fast enough for a few runs.
sim-short-build: linux tools
	$(sim-cargo) build --locked -p campanile-sim-tests

SHORT_SIMULATOR = $(TARGET)/sim/debug/campanile-sim

simulate: sim-short-build
	@mkdir -p target/sim
	@status=0; \
	"$(SHORT_SIMULATOR)" run sim-tests/scenarios/split-brain.toml $(if $(SEED),--seed $(SEED)) --report target/sim/split-brain.html || status=$$?; \
	[ $$status -gt 1 ] || echo 'The timeline is in target/sim/split-brain.html.'; \
	exit $$status

SHORT_STORIES := buffer_full change_finished clock_distrusted delayed_job_started deposed_while_firing \
	event_matched_in_steps leader_gave_up ledger_trimmed level_raised log_failed log_truncated snapshot_installed \
	state_ahead_of_log workflow_cancelled workflow_failed_fast workflow_succeeded

sim-short: sim-short-build
	"$(SHORT_SIMULATOR)" play $(SHORT_STORIES:%=sim-tests/stories/%.toml)

sim-unit: tools
	$(sim-cargo) test --release --locked --lib -p campanile-server

# The receiver's books in every history of four faults and actions. They reuse the optimised build of `sim-unit`.
books: tools
	$(sim-cargo) test --release --locked --lib -p campanile-server -- --ignored all_histories_of_four

sim: stories scenarios regressions sweep sim-usage cost

# A short sweep misses a few coverage marks. One of 2,000 seeds or more must reach all of them, and saves its progress so
# that it can resume.
sweep sweep-short sweep-1 sweep-2 sweep-3: sim-build
	@mkdir -p target/sim/failures
	"$(SIMULATOR)" sweep --seeds $(SEEDS) --keep target/sim/failures \
		$(if $(shell [ "$(SEEDS)" -ge 2000 ] 2>/dev/null && echo long),--require-marks --resume target/sim/sweep-$(SEEDS).json)

sweep-short: SEEDS = 15
# Each of these draws 100 new seeds. Its command shows them, so that `make sweep SEEDS=A..B` can repeat it.
NEW_SEED := $(shell echo $$((1000 + RANDOM * 32768 + RANDOM)))
sweep-1 sweep-2 sweep-3: SEEDS = $(NEW_SEED)..$(shell echo $$(($(NEW_SEED) + 100)))

# One test compares the simulator with a real node.
sim-usage: sim-build test-build
	SIMULATOR="$(SIMULATOR)" $(VENV)/pytest -m 'not long' --dist=load sim-tests/tests/usage

sim-usage-long: sim-build test-build
	SIMULATOR="$(SIMULATOR)" $(VENV)/pytest -m long --dist=load sim-tests/tests/usage

cost: sim-build
	"$(SIMULATOR)" cost

# Each story names the coverage marks that it must reach. The simulator tries a few seeds until one reaches them.
STORIES = $(wildcard sim-tests/stories/*.toml)

stories: sim-build
	"$(SIMULATOR)" play $(STORIES)

# All scenarios except the default, which `sim` sweeps. The year-long scenario takes 15 minutes, so it is cut to one
# day.
SCENARIOS = $(filter-out %/default.toml %/a-year-of-leader-deaths.toml,$(wildcard sim-tests/scenarios/*.toml)) \
	target/sim/a-day.toml

# These take three quarters of the time.
LONG_SCENARIOS := a-day five-nodes-double-failure membership-under-load power-cut rolling-restart slow-disk \
	thundering-herd-at-midnight zone-outage

scenarios-short: sim-build
	"$(SIMULATOR)" play $(filter-out $(LONG_SCENARIOS:%=\%/%.toml),$(SCENARIOS))

scenarios: sim-build
	@mkdir -p target/sim
	@sed 's/^span = .*/span = "1d"/' sim-tests/scenarios/a-year-of-leader-deaths.toml > target/sim/a-day.toml
	@cp sim-tests/scenarios/a-year-of-leader-deaths.crontab target/sim
	"$(SIMULATOR)" play $(SCENARIOS)

# The scenarios that `hunt` uses to catch planted bugs must pass without those bugs.
regressions: sim-build
	"$(SIMULATOR)" play $(wildcard sim-tests/scenarios/regressions/*.toml)

hunt: sim-build
	"$(SIMULATOR)" hunt --max-seeds 30

# Unlike `licences`, this needs the network.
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
