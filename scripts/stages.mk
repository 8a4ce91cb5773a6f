# The stages of the tests. Each is a target, which can run alone. The Makefile includes this file.

# The three sizes of the tests. The stages of the simulator run beside the others, at a lower priority.
# `make test` shows that the product works on this machine.
SHORT_STAGES := format short-build unit-short pytest-short
SHORT_BESIDE := sim-short-build simulate sim-short
# `make test FULL=1` has a test of every promise, route, verb and SDK.
FULL_STAGES := lint test-build unit doc-tests pytest
FULL_BESIDE := lint-sim sim-build stories scenarios-short sweep-short sim-usage cost
# `make test-long` has volume and variants.
LONG_STAGES := test-build unit-long properties rustdoc compat \
	pytest-long operations-long brokers-long kubernetes month orders check-macos arm64
LONG_BESIDE := sim-build sim-usage-long sim-unit books scenarios regressions hunt sweep-1 sweep-2 sweep-3

.PHONY: $(SHORT_STAGES) $(SHORT_BESIDE) $(FULL_STAGES) $(FULL_BESIDE) $(LONG_STAGES) $(LONG_BESIDE) sweep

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

# The tests of the core, of whole nodes and of the Rust SDK. Of the binary's, only those that kill nodes are run.
CORE_TESTS := $(SAME_FEATURES) $(addprefix -p campanile-,model timer store raft) --lib
NODE_TESTS := --workspace $(addprefix --test ,schedules engine_conformance snapshots replica node embedded sdk)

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

# The tests with real nodes, and the linters of everything but Rust.
pytest: test-build
	$(VENV)/pytest -m 'not long' $(ARGS)

# These install nothing but Python packages.
pytest-short: short-build
	$(VENV)/pytest -m short $(ARGS)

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
