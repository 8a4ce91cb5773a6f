# docs/building.md describes the targets, and what they need.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c

# Cargo's target directory. The simulated build uses a subdirectory, because its flags differ.
TARGET := $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
# The crates that also build for the simulator. `bench` drives real processes and is not among them.
SIM_CRATES := campanile-model campanile-seam campanile-timer campanile-client campanile-store campanile-raft campanile-runner campanile-server \
	campanile-sim-tests
SIM_PACKAGES := $(addprefix -p ,$(SIM_CRATES))
# The simulator compiles incrementally in many small units, unless CARGO_INCREMENTAL is 0.
SIM_INCREMENTAL := incremental=true codegen-units=256 package.campanile-server.codegen-units=256
sim-cargo = RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR="$(TARGET)/sim" CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false \
	cargo $(if $(filter 0,$(CARGO_INCREMENTAL)),,$(SIM_INCREMENTAL:%=--config profile.release.%))
# Whether a switch such as FULL=1 is on.
on = $(filter-out 0 no false,$1)
# Many tests wait for nodes, so more of them run at once than there are cores.
run-tests = cargo $(if $(shell command -v cargo-nextest),nextest run --test-threads $$(($$(nproc) + 2)),test) --workspace --locked --no-fail-fast
# A newer Rust has new warnings, which must not fail a user's run.
DENY = $(if $(or $(filter true,$(CI)),$(filter 1.95.%,$(shell rustc --version))),-D warnings)

export CAMPANILE_BINARY := $(abspath $(TARGET))/debug/campanile
VENV = "$$(scripts/venv.sh)"/bin
# Prints the directory of a program, which it installs if necessary.
find-program = PYTHONPATH=tests/compat $(VENV)/python tests/common/programs.py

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

.PHONY: build install docs package demo check check-sim test test-long lint lint-sim test-build unit doc-tests pytest usage \
	jobs brokers brokers-long operations openapi sdks grpc plugins console console-test generate compat kubernetes sim sim-build sim-unit stories scenarios \
	regressions sweep sim-usage cost hunt licences advisories fix bench bench-full bench-micro bench-embedded tools setup \
	dev-binary release-binary format pytest-short sim-short-build sim-short properties month books bench-rough arm64 check-macos linux

build: tools
	@$(call announce,$(if $(filter dist,$(PROFILE)),48,24))
	$(release-cargo) build --profile $(PROFILE) --locked -p campanile-cli
	@$(keep-binary)

install: tools
	@$(call announce,24)
	$(release-cargo) install --locked --path cli --target-dir "$(TARGET)"

docs:
	PATH=$$PATH:$$($(find-program) mdbook) $(VENV)/python scripts/manual.py target

package: linux docs sim-build
	$(MAKE) --no-print-directory build PROFILE=dist
	scripts/package.sh target/dist/campanile "$(SIMULATOR)" target/package target/manual
	$(VENV)/python scripts/wheels.py target/dist/campanile target/package
	sdk/typescript/scripts/package.sh target/package

demo: $(if $(call on,$(RELEASE)),release-binary,dev-binary)
	"$(if $(call on,$(RELEASE)),target/release/campanile,$(CAMPANILE_BINARY))" demo \
		$(if $(FOR),--for $(FOR:s=)s) $(if $(call on,$(SECURE)),--secure)

# Without `-p`, the crates get the features that they have in the tests, which then reuse them.
dev-binary: setup
	@$(call announce,$$([ -e .cargo/local.toml ] && echo 10 || echo 15),debug)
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
	cargo clippy --workspace --all-targets --locked -- $(DENY)
	$(run-tests) --lib --bins

check-sim: stories
	"$(SIMULATOR)" sweep --seeds 8

# Each stage is a target. The simulator's stages run beside the others, at a lower priority.
test: linux tools
ifneq ($(call on,$(FULL)),)
	@$(VENV)/python scripts/stages.py lint test-build unit doc-tests pytest \
		--beside lint-sim sim-build stories scenarios regressions sweep sim-usage cost
else
	@CI= $(VENV)/python scripts/stages.py format test-build unit doc-tests pytest-short --beside sim-short-build sim-short \
		--last-line '`make test FULL=1` adds clippy and the other linters, the SDKs, the console, brokers, gRPC, plug-ins, operations, released clients, and all simulated stories, scenarios and 60 seeds.'
endif

test-long: linux tools
	@SEEDS=300 $(VENV)/python scripts/stages.py test-build properties compat kubernetes brokers-long month books check-macos arm64 \
		--beside sim-build hunt sweep

properties: test-build
	scripts/properties.sh $(SEED)

format: tools
	@if cargo fmt --version >/dev/null 2>&1; then cargo fmt --all --check; else echo "rustfmt is not installed"; fi
	$(VENV)/ruff check --no-cache
	$(VENV)/ruff format --check --no-cache

# The only files with unsafe code.
UNSAFE := tools/bench/src/cluster/launcher.rs cli/src/allocator.rs cli/src/commands/serve.rs raft/tests/memory.rs \
	crates/connectors/src/kafka/topic_id.rs crates/runner/src/process/child.rs sim-tests/src/world/allocator.rs

lint: setup
	cargo fmt --all --check
	@git rev-parse --git-dir >/dev/null
	@! git grep -nw unsafe -- '*.rs' $(foreach file,$(UNSAFE),':!$(file)') || { echo 'unsafe code outside the files that may have it'; exit 1; }
	cargo clippy --workspace --all-targets --locked -- $(DENY)
	RUSTDOCFLAGS="$(DENY)" cargo doc --workspace --lib --no-deps --locked --keep-going

# The release profile shares its macros and build scripts with `sim-build`.
lint-sim: tools
	$(sim-cargo) clippy --release --locked $(SIM_PACKAGES) -- $(DENY)

# Builds the tests with the binary, so that all of them share one build of each dependency.
test-build: linux setup
	cargo build --workspace --locked --bins --tests --example conformance

unit: test-build
	$(if $(call on,$(FULL)),PATH=$$PATH:$$($(find-program) beanstalkd)) $(run-tests) --lib --bins --tests

doc-tests: test-build
	cargo test --workspace --doc --locked

# The tests with real nodes, and the linters of everything but Rust. The targets below run parts of them.
pytest: test-build
	$(VENV)/pytest $(ARGS)

# These install nothing but Python packages.
pytest-short: test-build
	$(VENV)/pytest -m 'not requires' tests/usage tests/jobs tests/compat/test_released_data.py $(ARGS)

usage jobs brokers operations openapi grpc plugins: test-build
	$(VENV)/pytest tests/$@

sdks: test-build
	$(VENV)/pytest sdk/python/tests tests/typescript tests/go tests/conformance

console-test: test-build
	$(VENV)/pytest tests/console

licences:
	$(VENV)/pytest tests/lint -k licences

generate: setup
	UPDATE_GOLDEN=1 cargo test --workspace --locked --test generated
	$(MAKE) test-build
	venv=$(VENV) && PYTHONPATH=tests/compat $$venv/python sdk/python/tests/nodes.py | \
		$$venv/python sdk/python/generate.py sdk/python/src/campanile
	scripts/npm.sh sdk/typescript run generate -- "$(CAMPANILE_BINARY)"

# Cargo notices a changed file of the console, but not a new one.
console:
	scripts/npm.sh server/console run build
	touch server/src/transport/console.rs

# Clusters of earlier releases and this build, upgraded and rolled back.
compat: test-build
	for release in 2f2ea2f 330acc1 a1c7896; do \
		old=$$(scripts/build-release.sh $$release); \
		python3 tests/compat/mixed.py "$$old" "$(CAMPANILE_BINARY)"; \
		python3 tests/compat/levels.py "$$old" "$(CAMPANILE_BINARY)"; \
	done

# Every set-up of the brokers, with the slow ones and those of RabbitMQ.
brokers-long: test-build
	CAMPANILE_TEST_LONG=1 $(VENV)/pytest tests/brokers/test_accounting.py

month: test-build
	$(VENV)/pytest tests/long/test_month.py

# The receiver's books: every history of four faults and actions, and 1,000 orders on real nodes.
books: test-build
	cargo test --workspace --locked --lib -- --ignored all_histories_of_four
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
sim-short-build: tools
	$(sim-cargo) build --locked -p campanile-sim-tests

SHORT_STORIES := attempt_repeated buffer_full change_finished clock_distrusted delayed_job_started deposed_while_firing \
	event_matched_in_steps forwarded_outcome_unknown keys_expired leader_gave_up ledger_trimmed level_raised log_failed \
	log_truncated proposal_arrived_twice snapshot_installed state_ahead_of_log workflow_cancelled workflow_failed_fast \
	workflow_succeeded

sim-short: sim-short-build
	"$(TARGET)/sim/debug/campanile-sim" play $(SHORT_STORIES:%=sim-tests/stories/%.toml)
	"$(TARGET)/sim/debug/campanile-sim" sweep --seeds 2

sim-unit: tools
	$(sim-cargo) test --release --locked --lib -p campanile-server

sim: stories scenarios regressions sweep sim-usage cost

# Runs the corpus seeds and their variants first, then the other seeds. A short sweep misses a few coverage marks. One of
# 2,000 seeds or more must reach all of them, and saves its progress so that it can resume.
sweep: sim-build
	@mkdir -p target/sim/failures
	"$(SIMULATOR)" sweep --seeds $(SEEDS) --corpus sim-tests/corpus.toml --keep target/sim/failures \
		$(if $(shell [ "$(SEEDS)" -ge 2000 ] 2>/dev/null && echo long),--require-marks --resume target/sim/sweep-$(SEEDS).json)

# One test compares the simulator with a real node.
sim-usage: sim-build test-build
	SIMULATOR="$(SIMULATOR)" $(VENV)/pytest --dist=load sim-tests/tests/usage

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

scenarios: sim-build
	@sed 's/^span = .*/span = "1d"/' sim-tests/scenarios/a-year-of-leader-deaths.toml > target/sim/a-day.toml
	@cp sim-tests/scenarios/a-year-of-leader-deaths.crontab target/sim
	"$(SIMULATOR)" play $(SCENARIOS)

# The scenarios that `hunt` uses to catch planted bugs must pass without those bugs.
regressions: sim-build
	"$(SIMULATOR)" play $(wildcard sim-tests/scenarios/regressions/*.toml)

hunt: sim-build
	"$(SIMULATOR)" hunt --max-seeds 30 --corpus sim-tests/corpus.toml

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
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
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
