# These targets need only a Rust toolchain. scripts/setup.sh installs other missing tools (as root, with apt) or lists
# them.
#
#   make demo           runs three nodes and kills the leader halfway; Ctrl-C stops it
#   make demo FOR=30    the same for 30 s; the exit status says whether all checks passed
#   make demo SECURE=1  the same with tokens and TLS
#   make build          builds target/release/campanile
#   make install        the same, and installs it as `cargo install` does
#   make package        builds a stripped tarball, a .deb, the Python wheel and the npm tarball in target/package
#
#   make check          the fast loop: format, clippy and unit tests
#   make check-sim      the fast loop of the simulator: the stories and 8 seeds
#   make test           what CI runs: lints on both builds, all tests, the stories, the scenarios and 60 seeds
#   make test-long      before a release: mixed clusters, regression scenarios, planted bugs and 300 seeds
#   make console        builds the web console into server/dist; needs Node.js
#   make console-test   lints the console, and tests it in Chromium against three nodes
#   make sdks           lints and tests the Python and TypeScript SDKs, and runs the conformance suite of all workers
#   make generate       generates the gRPC code and the SDKs' types again
#   make fix            formats, and applies the fixes that clippy suggests
#
#   make sim            simulates whole clusters under faults and checks them: 60 seeds, or SEEDS=100000, which resumes
#                       where it stopped
#   make sim-build      builds the simulator and prints its path
#   make sim-unit       runs the unit tests of a node on the simulator's clock and network; needs a separate build
#   make stories        runs the stories: short scenarios that each reach one rare case
#   make scenarios      simulates each scenario file and checks its expectations
#
#   make bench          runs the benchmarks and writes target/bench/report.md and report.json; QUICK=1 for a short run
#   make bench-full     the same with ten million tasks, a growth test and a one-hour soak test
#   make bench-micro    criterion benchmarks of the timing wheel, the codec, apply and keys
#   make bench-embedded embedded nodes: resource use of an idle node, and handler throughput of three nodes

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c

# Cargo's target directory. The simulated build uses a subdirectory, because its flags differ.
TARGET := $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
# The crates that also build for the simulator. `bench` drives real processes and is not among them.
SIM_CRATES := campanile-model campanile-seam campanile-timer campanile-client campanile-store campanile-raft campanile-runner campanile-server \
	campanile-sim-tests
SIM_PACKAGES := $(addprefix -p ,$(SIM_CRATES))
sim-cargo = RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR="$(TARGET)/sim" CARGO_PROFILE_RELEASE_DEBUG=false \
	CARGO_PROFILE_RELEASE_INCREMENTAL=true cargo
# With the tests, the dependencies have the same features as in `unit`, and are not built a second time.
build-debug = cargo build --workspace --locked --bins --tests
run-tests = cargo $(if $(shell command -v cargo-nextest),nextest run,test) --workspace --locked --no-fail-fast

# Release builds link RocksDB and OpenSSL statically. RUSTFLAGS, even if empty, replaces the flags of .cargo/local.toml.
# pkg-config never links a system library statically, so OpenSSL's directory is named.
STATIC_SSL := $(dir $(firstword $(wildcard /usr/lib/$(shell uname -m)-*/libssl.a)))
release-cargo = lib=$$(scripts/rocksdb.sh static) && ROCKSDB_LIB_DIR=$$lib ROCKSDB_STATIC=1 \
	$(if $(STATIC_SSL),OPENSSL_STATIC=1 OPENSSL_LIB_DIR=$(STATIC_SSL) OPENSSL_INCLUDE_DIR=/usr/include) RUSTFLAGS="$${RUSTFLAGS:-}" cargo

.PHONY: build install demo check check-sim test test-long lint unit usage brokers operations package openapi console console-test \
	sdks grpc plugins generate compat sim sim-build sim-unit stories scenarios \
	regressions hunt licences advisories fix bench bench-full bench-micro bench-embedded tools setup

build: tools
	$(release-cargo) build --release --locked -p campanile-cli
	@if [ "$(TARGET)" != target ]; then \
		mkdir -p target/release && cp -f "$(TARGET)/release/campanile" target/release/campanile; \
	fi

install: tools
	$(release-cargo) install --locked --path cli --target-dir "$(TARGET)"

package: build
	scripts/package.sh target/release/campanile target/package
	sdk/python/run package target/package
	sdk/typescript/run package target/package

demo: build
	target/release/campanile demo $(if $(FOR),--for $(FOR)s) $(if $(SECURE),--secure)

check: setup
	cargo fmt --all --check
	cargo clippy --workspace --all-targets --locked -- -D warnings
	$(run-tests) --lib --bins

check-sim: stories
	"$(SIMULATOR)" sweep --seeds 8

test: lint unit usage brokers operations openapi sdks grpc plugins console-test sim licences

test-long: compat regressions hunt
	$(MAKE) sim SEEDS=300

# The only files with unsafe code.
UNSAFE := bench/src/cluster/launcher.rs cli/src/allocator.rs cli/src/commands/serve.rs raft/tests/memory.rs \
	connectors/src/kafka/topic_id.rs runner/src/process/child.rs sim-tests/src/world/allocator.rs

lint: setup
	cargo fmt --all --check
	@! git grep -nw unsafe -- '*.rs' $(foreach file,$(UNSAFE),':!$(file)') || { echo 'unsafe code outside the files that may have it'; exit 1; }
	cargo clippy --workspace --all-targets --locked -- -D warnings
	$(sim-cargo) clippy --locked $(SIM_PACKAGES) -- -D warnings

# Points the real-process test at the binary that the test build produces, so that the test is not skipped.
unit: export CAMPANILE_BINARY = $(abspath $(TARGET))/debug/campanile
unit: setup
	$(run-tests) --lib --bins --tests
	cargo test --workspace --doc --locked

# Uses the binary as operators and applications do, and opens the data of earlier releases with it.
usage: unit
	tests/usage/run "$(TARGET)/debug/campanile"

# Reads from and publishes to real message brokers, which it installs.
brokers: unit
	tests/brokers/run "$(TARGET)/debug/campanile"

# Backs up to MinIO, and checks metrics, traces, alerts and packages with real programs, which it installs.
operations: unit
	tests/operations/run "$(TARGET)/debug/campanile"

# Generates a Python client from the served OpenAPI document, and calls a node with it.
openapi: unit
	tests/openapi/run "$(TARGET)/debug/campanile"

sdks: unit
	sdk/python/run check
	sdk/python/run test "$(TARGET)/debug/campanile"
	sdk/typescript/run check
	sdk/typescript/run test "$(TARGET)/debug/campanile"
	cargo build --workspace --locked --example conformance
	tests/conformance/run "$(TARGET)/debug/campanile"

# Lints the .proto files, and calls nodes with grpcurl and grpcio, which it installs.
grpc: unit
	tests/grpc/run "$(TARGET)/debug/campanile"

# Builds the example plug-in and faulty modules from source, and runs them.
plugins: unit
	tests/plugins/run "$(TARGET)/debug/campanile"

generate: setup
	UPDATE_GOLDEN=1 cargo test --workspace --locked --test generated
	$(build-debug)
	sdk/python/run generate "$(TARGET)/debug/campanile"
	sdk/typescript/run generate "$(TARGET)/debug/campanile"

console:
	console/run build

console-test: setup
	console/run check
	$(build-debug)
	console/run test "$(TARGET)/debug/campanile"

# A cluster of the last release and this build, upgraded and rolled back.
RELEASE := a1c7896

compat: setup
	$(build-debug)
	old=$$(scripts/build-release.sh $(RELEASE)) && \
		python3 tests/compat/mixed.py "$$old" "$(TARGET)/debug/campanile" && \
		python3 tests/compat/levels.py "$$old" "$(TARGET)/debug/campanile"

# The simulator is built with optimisations. It reads its commit id from a file next to the binary.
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

# Runs the corpus seeds and their variants first, then the other seeds. 60 seeds reach all but two or three coverage
# marks. A longer sweep must reach all of them, and saves its progress so that it can resume. Finally, `cost` checks
# that the work per fire has not grown.
sim: sim-build stories scenarios
	@mkdir -p target/sim/failures
	"$(SIMULATOR)" sweep --seeds $(SEEDS) --corpus sim-tests/corpus.toml --keep target/sim/failures \
		$(if $(filter 60 300,$(SEEDS)),,--require-marks --resume target/sim/sweep-$(SEEDS).json)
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

# Works offline. Checking advisories needs the network, so it is a separate target.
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
