# One command each. They need a Rust toolchain and nothing else: scripts/setup.sh installs what the machine lacks (as
# root, with apt) or names it.
#
#   make demo           three nodes at work, the leader killed half way; Ctrl-C ends it
#   make demo FOR=30    the same, ends by itself after 30 s; the exit status says whether all held
#   make demo SECURE=1  the same with tokens and TLS
#   make build          builds target/release/campanile
#   make install        the same, and installs it as `cargo install` does
#
#   make check          the fast loop: format, clippy and unit tests
#   make check-sim      the fast loop of the simulator: the stories and 8 seeds
#   make test           what CI runs: lints on both builds, all tests, the stories, the scenarios and 60 seeds
#   make test-long      before a release: mixed clusters, regression scenarios, planted bugs and 300 seeds
#   make fix            formats, and applies the fixes that clippy suggests
#
#   make sim            simulates whole clusters under faults and checks them: 60 seeds, or SEEDS=100000, which resumes
#                       where it stopped
#   make sim-build      builds the simulator and prints its path
#   make sim-unit       runs the unit tests of a node on the simulator's clock and network; needs a build of its own
#   make stories        plays the stories: small clusters in which one rare thing happens
#   make scenarios      simulates each scenario file and checks its expectations
#
#   make bench          measures, and writes target/bench/report.md and report.json; QUICK=1 for smaller numbers
#   make bench-full     the same with ten million tasks, growth and a soak: under two hours
#   make bench-micro    the wheel, the codec, apply and keys alone, by criterion
#   make bench-embedded nodes inside a service: what an idle one takes, and how many handlers three of them call

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c

# Where cargo builds; the simulated build has a directory of its own inside, because its flags differ.
TARGET := $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
# The crates that also build for the simulator. `bench` drives real processes and is not among them.
SIM_CRATES := campanile-model campanile-seam campanile-timer campanile-client campanile-store campanile-raft campanile-runner campanile-server \
	campanile-sim-tests
SIM_PACKAGES := $(addprefix -p ,$(SIM_CRATES))
sim-cargo = RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR="$(TARGET)/sim" CARGO_PROFILE_RELEASE_DEBUG=false \
	CARGO_PROFILE_RELEASE_INCREMENTAL=true cargo
run-tests = cargo $(if $(shell command -v cargo-nextest),nextest run,test) --workspace --locked --no-fail-fast

# What users run has RocksDB linked statically. RUSTFLAGS, even if empty, replaces the flags of .cargo/local.toml.
release-cargo = lib=$$(scripts/rocksdb.sh static) && ROCKSDB_LIB_DIR=$$lib ROCKSDB_STATIC=1 RUSTFLAGS="$${RUSTFLAGS:-}" cargo

.PHONY: build install demo check check-sim test test-long lint unit usage openapi compat sim sim-build sim-unit stories scenarios \
	regressions hunt licences advisories fix bench bench-full bench-micro bench-embedded tools setup

build: tools
	$(release-cargo) build --release --locked -p campanile-cli
	@if [ "$(TARGET)" != target ]; then \
		mkdir -p target/release && cp -f "$(TARGET)/release/campanile" target/release/campanile; \
	fi

install: tools
	$(release-cargo) install --locked --path cli --target-dir "$(TARGET)"

demo: build
	target/release/campanile demo $(if $(FOR),--for $(FOR)s) $(if $(SECURE),--secure)

check: setup
	cargo fmt --all --check
	cargo clippy --workspace --all-targets --locked -- -D warnings
	$(run-tests) --lib --bins

check-sim: stories
	"$(SIMULATOR)" sweep --seeds 8

test: lint unit usage openapi sim licences

test-long: compat regressions hunt
	$(MAKE) sim SEEDS=300

# The only files with unsafe code.
UNSAFE := bench/src/cluster/launcher.rs cli/src/allocator.rs cli/src/commands/serve.rs raft/tests/memory.rs \
	runner/src/process/child.rs sim-tests/src/world/allocator.rs

lint: setup
	cargo fmt --all --check
	@! git grep -nw unsafe -- '*.rs' $(foreach file,$(UNSAFE),':!$(file)') || { echo 'unsafe code outside the files that may have it'; exit 1; }
	cargo clippy --workspace --all-targets --locked -- -D warnings
	$(sim-cargo) clippy --locked $(SIM_PACKAGES) -- -D warnings

# The test of real processes must not be passed over here for want of the program, which the tests' build makes.
unit: export CAMPANILE_BINARY = $(abspath $(TARGET))/debug/campanile
unit: setup
	$(run-tests) --lib --bins --tests
	cargo test --workspace --doc --locked

# Uses the binary as operators and applications do, and opens the data of earlier releases with it.
usage: unit
	tests/usage/run "$(TARGET)/debug/campanile"

# Generates a Python client from the served OpenAPI document, and calls a node with it.
openapi: unit
	tests/openapi/run "$(TARGET)/debug/campanile"

# A cluster of the last release and this build, upgraded and rolled back.
RELEASE := a1c7896

compat: setup
	cargo build --workspace --bins --locked
	old=$$(scripts/build-release.sh $(RELEASE)) && python3 tests/compat/mixed.py "$$old" "$(TARGET)/debug/campanile"

# The simulator is built with optimisations. It reads the commit that it was built from out of a file beside it.
SIMULATOR = $(abspath $(TARGET))/sim/release/campanile-sim
SEEDS ?= 60

sim-build: tools
	$(sim-cargo) build --release --locked -p campanile-sim-tests
	@git rev-parse --short HEAD > "$(SIMULATOR).commit" 2>/dev/null || true
	@mkdir -p target/sim/release
	@[ "$(TARGET)" = target ] || cp -f "$(SIMULATOR)" "$(SIMULATOR).commit" target/sim/release/
	@echo "$(SIMULATOR)"

sim-unit: tools
	$(sim-cargo) test --release --locked --lib -p campanile-server

# First those that reach what is rare, and variants of them, then the others. Sixty seeds hit all marks but two or three. A longer sweep must have seen all of them, and keeps account of
# what is done, so that it can go on after an interruption. Then what a fire costs is counted, and may not have grown.
sim: sim-build stories scenarios
	@mkdir -p target/sim/failures
	"$(SIMULATOR)" sweep --seeds $(SEEDS) --corpus sim-tests/corpus.toml --keep target/sim/failures \
		$(if $(filter 60 300,$(SEEDS)),,--require-marks --resume target/sim/sweep-$(SEEDS).json)
	"$(SIMULATOR)" cost

# Each says what happens in it, and must be held to that: the simulator tries a few seeds until it has happened.
STORIES = $(wildcard sim-tests/stories/*.toml)

stories: sim-build
	"$(SIMULATOR)" play $(STORIES)

# Every scenario file but the default, which `sim` sweeps. The year takes a quarter of an hour: here it ends after a day.
SCENARIOS = $(filter-out %/default.toml %/a-year-of-leader-deaths.toml,$(wildcard sim-tests/scenarios/*.toml)) \
	target/sim/a-day.toml

scenarios: sim-build
	@sed 's/^span = .*/span = "1d"/' sim-tests/scenarios/a-year-of-leader-deaths.toml > target/sim/a-day.toml
	@cp sim-tests/scenarios/a-year-of-leader-deaths.crontab target/sim
	"$(SIMULATOR)" play $(SCENARIOS)

# The scenarios in which `hunt` plants bugs must hold without them.
regressions: sim-build
	"$(SIMULATOR)" play $(wildcard sim-tests/scenarios/regressions/*.toml)

hunt: sim-build
	"$(SIMULATOR)" hunt --max-seeds 30 --corpus sim-tests/corpus.toml

# Needs no network. The advisories do, and are a target of their own.
licences:
	@if cargo deny --version >/dev/null 2>&1; then \
		cargo deny --locked check bans licenses sources; \
	else \
		echo "licences: skipped, cargo-deny is not installed (cargo install --locked cargo-deny)"; \
	fi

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

bench-full: FULL = 1
bench bench-full: build
	mkdir -p target/bench
	target/release/campanile bench $(if $(QUICK),--quick) $(if $(FULL),--full) --out target/bench/report.json | tee target/bench/report.md

bench-micro: tools
	$(release-cargo) bench --locked -p campanile-model -p campanile-timer -p campanile-store

bench-embedded: tools
	$(release-cargo) bench --locked -p campanile --bench embedded

tools:
	@scripts/setup.sh

# After this, plain cargo commands in this checkout link the same RocksDB in every profile.
setup: tools
	@scripts/rocksdb.sh configure
