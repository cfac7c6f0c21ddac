# New users need `make demo` and `make test`. Both install the packages that they need if they have the permission.

TARGET := $(or $(CARGO_TARGET_DIR),target)
# The program and the module without test hooks. BINARIES=DIR names others, such as those of `make dist`, which saves a build.
SHIPPED := $(or $(BINARIES),$(TARGET)/shipped)
# The library, and the crates that it needs.
PUBLISHED := keyraft $(addprefix keyraft-,client core custody engine engine-cluster kmip macros policy protocol state storage token)
# The other scripts predate these checks.
CHECKED_SHELL := dev/conformance-tools.sh dev/examples.sh dev/http-tools.sh dev/outside.sh dev/rustc dev/soak.sh dev/test.sh dev/tokens.sh \
	dev/deps.sh dev/previous-release.sh dev/record-groups.sh dev/service.sh dev/wait.sh \
	$(wildcard packaging/*.sh packaging/rpm/*) $(patsubst %,packaging/test/%.sh,formats manual platforms reproducible steps) \
	dev/kubernetes.sh tests/kubernetes/manual.sh tests/tests/clients/key_formats/files.sh \
	tests/tests/clients/migration/programs.sh
CHECKED_PYTHON := tests/tests/clients/conformance/barbican_plugin.py tests/tests/group/keys/round_trips.py \
	tests/tests/group/access/guards.py tests/tests/group/keys/key_types.py tests/tests/group/keys/mechanisms.py tests/tests/group/keys/streams.py \
	$(filter-out %/kmip_client.py,$(wildcard tests/tests/group/kmip/*.py)) $(wildcard tests/kubernetes/*.py) \
	$(wildcard tests/tests/clients/http/*.py)
TYPED_PYTHON := packaging/train.py jepsen-lite/histories/convert.py

.PHONY: help demo test test-all test-ci test-rest test-long fresh lint doc soak bench bench-addresses bench-programs fix build deps-build deps-test deps-bench
.PHONY: packages image test-packages test-crates test-outside test-tokens soak-upgrade deps-rest deps-long conformance
.PHONY: dist test-platforms test-kubernetes test-http bench-large release-programs shipped

help:
	@echo "make demo    create a group of three, lose its primary, and readmit it (embedded tokens)"
	@echo "make test    format, lints, and the tests that every change needs"
	@echo "make test-all  the same and everything else: all programs, network faults, more simulated seeds, recipes, packages, builds from a git URL, documentation"
	@echo "make test-tokens  groups with NSS, openCryptoki, SoftHSM and emulated HSMs, and a software TPM (as root)"
	@echo "make test-platforms  old C libraries, musl, emulated arm64, and a repeated build of the module (as root)"
	@echo "make test-kubernetes  the Helm chart, with a real API server (as root)"
	@echo "make test-http  sops, cosign, OpenTofu, hvac and bao while members fail, and a comparison with OpenBao"
	@echo "make conformance  pkcs11-check, Barbican and OpenDNSSEC on embedded and on SoftHSM members"
	@echo "make packages  Debian packages, RPMs and archives for this machine's architecture, in $(TARGET)/packages"
	@echo "make dist    the same for amd64 and arm64, with the module for musl and the optimizations that take long"
	@echo "make image   the packages, and a container image"
	@echo "make fresh   make demo in two minimal Debian systems (as root); FRESH='demo test' also runs the tests there"
	@echo "make soak    long tests: 500 kills, 500 power failures, faults of 30 s in two rounds, 32 members, two sites and a year in each mode, 20,000 simulated seeds, fuzzing, earlier releases, a million keys (most of a day, in parts; 20 GiB of memory)"
	@echo "make bench   the measurements in docs/internals/benchmarks.md"
	@echo "make fix     format, and apply clippy's automatic fixes"

deps-build:
	@dev/deps.sh build
deps-test:
	@dev/deps.sh build test
deps-rest:
	@dev/deps.sh build test test-rest
deps-long:
	@dev/deps.sh build test test-rest test-long system-openssl
deps-bench:
	@dev/deps.sh build bench

# One build, so that both share their dependencies. For the packages, the module is built alone, without the features that
# only the program needs, such as TLS 1.2.
build: deps-build
	cargo build --package keyraft-node --package keyraft-pkcs11

# CI builds the tests instead, whose program has test hooks, so that it compiles the workspace only once.
DEMO_BUILD ?= build --package keyraft-node --bin keyraft
demo: deps-build
	cargo $(DEMO_BUILD)
	$(TARGET)/debug/keyraft demo

ARCHITECTURES = $(shell dpkg --print-architecture)
C_LIBRARIES = glibc
PLATFORMS ?= $(foreach arch,$(ARCHITECTURES),$(addprefix $(arch)-,$(C_LIBRARIES)))
# Each of the slower optimizations would compile the program once more.
OPTIMIZATION = PGO=$(or $(PGO),no) LTO=thin
CARGO_PROFILE ?= $(if $(filter test-platforms,$@),unoptimized,release)
CROSS_BUILT = $(TARGET)/platforms/$(CARGO_PROFILE)

define cross-build
@dev/deps.sh build packages cross
rm -rf $(CROSS_BUILT)
$(OPTIMIZATION) packaging/cross-build.sh $(CARGO_PROFILE) $(CROSS_BUILT) $(PLATFORMS)
endef

# With BINARIES=DIR, the program and the module in that directory are packaged instead of a release build.
packages:
	@dev/deps.sh build packages
ifndef BINARIES
	$(cross-build)
endif
	packaging/build-packages.sh $(or $(BINARIES),$(CROSS_BUILT)) $(TARGET)/packages

dist test-platforms: ARCHITECTURES = amd64 arm64
dist test-platforms: OPTIMIZATION =
dist test-platforms image: C_LIBRARIES = glibc musl
dist: packages

image: packages
	@dev/deps.sh image
	packaging/build-image.sh $(TARGET)/packages

shipped: deps-build
ifndef BINARIES
	cargo build --package keyraft-node --bin keyraft
	cargo build --package keyraft-pkcs11
# Tests build both again with test hooks.
	mkdir -p $(SHIPPED) && cp $(TARGET)/debug/keyraft $(TARGET)/debug/libkeyraft_pkcs11.so $(SHIPPED)
endif

# Installs the packages on three systems with systemd, and runs the image. Requires root.
test-packages: shipped
	@dev/deps.sh packages image test-packages
	packaging/test/run.sh $(SHIPPED) bookworm
	packaging/test/run.sh $(SHIPPED) trixie

# With CARGO_PROFILE=release, it tests the binaries of `make dist`. Requires root.
test-platforms:
	@command -v micromamba >/dev/null || { echo "The old C libraries come from conda-forge: install micromamba." >&2; false; }
	@dev/deps.sh test-platforms
	$(cross-build)
	packaging/test/platforms.sh $(CROSS_BUILT)
	packaging/test/reproducible.sh $(CARGO_PROFILE) $(CROSS_BUILT) amd64-glibc arm64-musl

test-kubernetes: shipped
	@dev/deps.sh test-kubernetes
	BINARIES=$(SHIPPED) dev/kubernetes.sh

FRESH ?= demo
# The second system has a package that was once mistaken for libclang, which any build shows.
fresh:
	dev/fresh.sh $(FRESH)
	dev/fresh.sh --with libclang-cpp14 $(firstword $(FRESH))

test: deps-test lint
	dev/test.sh quick
	$(TARGET)/debug/jepsen-lite run --rung sim --nemesis all --time 5 --seed 1..4 --out $(TARGET)/simulated

test-all: test test-rest test-long test-outside test-tokens test-platforms test-kubernetes test-http conformance

# KEYRAFT_HTTP_SEEDS=FIRST..END selects other sequences for the comparison with OpenBao.
test-http: deps-rest
	@dev/http-tools.sh
	cargo test --workspace --test commands --test clients --no-run
	cargo test --workspace --test clients -- --include-ignored http::

# ONLY selects tests by name, such as `embedded` or `barbican`, and FILES selects files of pkcs11-check.
conformance:
	@dev/deps.sh build conformance
	@dev/conformance-tools.sh
# The test `commands` makes cargo build the program.
	cargo test --workspace --test commands --test clients --no-run
# Of the tests of clients, only these and one of `test-http` are marked as ignored.
	KEYRAFT_CONFORMANCE_FILES='$(FILES)' cargo test --workspace --test clients -- --ignored --skip http:: --nocapture $(ONLY)

# A member's life on each token, some of them in a Debian system of their own. Requires root.
test-tokens: deps-test
	@dev/deps.sh test-tokens
	dev/test.sh tokens
	dev/tokens.sh test

# Builds the last commit from a git URL, as a dependency and with `cargo install`, and cuts the power of both. Runs the
# library's examples while members are killed and cut off. Requires root.
test-outside: deps-test
	@dev/deps.sh git system-openssl test-outside
	dev/outside.sh

# What CI runs after `make test`. Clippy also reads the program and the module as they are shipped, without test hooks.
test-ci: deps-rest
	cargo clippy --package keyraft-node --package keyraft-pkcs11 -- -D warnings
	dev/test.sh ci

test-rest: test-ci
	dev/test.sh rest

# The deliberate defects, the long network tests, the recipes, and all that needs the program and the module without test hooks.
test-long: deps-long doc shipped
	dev/test.sh long
	cargo clippy --package keyraft --no-default-features -- -D warnings
	cargo clippy --package keyraft --no-default-features --features hsm-member -- -D warnings
	$(MAKE) test-crates
	$(TARGET)/debug/jepsen-lite run --rung outside --nemesis kill,pause --time 20 --out $(TARGET)/outside \
		--keyraft $(SHIPPED)/keyraft --module $(SHIPPED)/libkeyraft_pkcs11.so
	KEYRAFT_BENCH_PROGRAMS=$(abspath $(SHIPPED)) cargo test --workspace --test wide -- --ignored
	$(MAKE) test-packages BINARIES=$(SHIPPED)

# Packages the library's crates, and compiles them from the archives. The embedded token would compile OpenSSL again.
test-crates: CRATES := --target-dir $(TARGET)/crates $(addprefix --package ,$(PUBLISHED))
test-crates:
	@dev/deps.sh build system-openssl
# Cargo takes a version to be unchangeable, so it would use the sources and the builds of an earlier run.
	rm -rf "$${CARGO_HOME:-$$HOME/.cargo}"/registry/src/-*/keyraft-*
	cargo clean $(CRATES)
	cargo package --locked --allow-dirty --no-default-features $(CRATES)

lint: deps-test
	cargo fmt --all --check
	shellcheck $(CHECKED_SHELL)
	$(TARGET)/tools/python/bin/ruff check --no-cache $(CHECKED_PYTHON) $(TYPED_PYTHON)
# The directory pkcs11 is not the Python package of that name.
	$(TARGET)/tools/python/bin/mypy --strict --no-namespace-packages --ignore-missing-imports --cache-dir /dev/null $(TYPED_PYTHON)
	cargo clippy --workspace --all-targets -- -D warnings

doc: deps-build
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps

# ONLY selects parts of dev/soak.sh, or shares of them.
soak: deps-build
	dev/soak.sh $(ONLY)

soak-upgrade: deps-build
	dev/soak.sh upgrade packages

# The program and the module are measured as `make dist` builds them, and after it they are not compiled again.
MEASURED_PLATFORM = $(shell dpkg --print-architecture)-glibc
MEASURED = $(TARGET)/measured/$(MEASURED_PLATFORM)
release-programs:
ifdef BINARIES
	install -D --target-directory $(MEASURED) $(BINARIES)/keyraft $(BINARIES)/libkeyraft_pkcs11.so
else
	@dev/deps.sh build packages cross
	packaging/cross-build.sh release $(TARGET)/measured $(MEASURED_PLATFORM)
endif

bench-programs: deps-build release-programs
	cargo build --profile bench --package keyraft-benches --package keyraft-shim --package keyraft-jepsen-lite
	cp $(TARGET)/release/libkeyraft_shim.so $(MEASURED)

bench: deps-bench bench-addresses
	$(TARGET)/release/keyraft-bench

bench-large: bench-programs
	$(TARGET)/release/keyraft-bench --only large

# Only the code that forms the groups and calls the module is a test build.
bench-addresses: deps-rest bench-programs
	KEYRAFT_TEST_BINARIES=$(abspath $(MEASURED)) cargo test --workspace --bench addresses

fix:
	cargo fmt --all
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
