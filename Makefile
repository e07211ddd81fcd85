# The commands that matter:
#
#   make build   the product, bin/flotilla
#   make test    the quick tests, and the README's commands on a real cluster; needs only Go
#   make lint    formatting, linters and generated code
#   make repeat  before a commit: repeats the tests that you have added or edited
#   .ci/run      the gate that every change passes: make lint, make test and make gate
#   make ci      all other tests, at their small sizes
#   make help    all commands
#
# tests/runs.tsv says what each tier runs, and docs/internals/testing.md describes the tiers.

GO   ?= go
TAGS := browser,chaos,long,process
# Each of these tags replaces a file of the product in a binary that a test builds. They exclude each other.
VARIANTS := protocolfirst protocolnext wrongreads

# Go compiles every dependency anew for each set of flags. So tests, linters and the binaries that tests build
# share one set, which is quick to compile. Only the race detector and the product need others.
# go test need not vet, because make lint does.
QUICK := -trimpath -vet=off -pgo=off -gcflags=all=-dwarf=false
OWN   := $(filter-out $(QUICK),$(shell $(GO) env GOFLAGS))
export CGO_ENABLED := 0
export GOFLAGS     := $(OWN) $(QUICK)

# Tests run the product as test-build makes it. ".ci/install ci" puts tools in bin/tools.
export FLOTILLA_BIN ?= $(CURDIR)/bin/test/flotilla
export PATH         := $(PATH):$(CURDIR)/bin/tools/bin

# All tests run through tests/gate, which lists what was slow or skipped, and fails if nothing has run.
GATE := bin/test/gate

# With a larger heap the compiler needs a fifth less CPU. The limit is for each process.
test-build generated $(GATE): export GOGC := 400
test-build generated $(GATE): export GOMEMLIMIT := 1500MiB

MAKEFLAGS += --no-print-directory

.PHONY: help build test-build $(GATE) test lint fmt-check size-check generated check repeat steady gate api ci run sim soak chaos unattended mutants
.PHONY: bench bench-peers bench-sides bench-moves bench-links bench-scans reference profile release

help:
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' Makefile | expand -t 13

build: ## the product, without cgo
	GOFLAGS='$(OWN)' $(GO) build -o bin/flotilla ./cmd/flotilla

test-build: $(GATE)
	$(GO) build -ldflags=-w -o bin/test/flotilla ./cmd/flotilla

$(GATE):
	@$(GO) build -o $@ ./tests/gate

test: test-build ## the quick tests, and the README's commands. STRICT=1 fails on an unexpected skip
	@$(GATE) tier $(if $(STRICT),-strict) test

# The linters see all code with all tags. That hides the files that a tag excludes, so their packages get a second pass.
UNTAGGED = $$(git grep -lE '^//go:build .*!($(subst $(comma),|,$(TAGS)))' -- '*.go' | $(PACKAGES))
PACKAGES = xargs -n 1 dirname | sort -u | sed 's|^|./|'
comma := ,

lint: export GOGC := 200
lint: fmt-check size-check generated ## formatting, vet, staticcheck (of all build tags), sizes of files, generated code
	$(call timed,conditions,$(GO) run ./tests/conditions)
	$(call timed,vet,$(GO) vet -tags $(TAGS) ./... && $(GO) vet $(UNTAGGED))
	$(call timed,staticcheck,$(GO) tool staticcheck -tags $(TAGS) ./... && $(GO) tool staticcheck $(UNTAGGED))
	$(call timed,variants,(for tag in $(VARIANTS); do packages=$$(git grep -l "^//go:build $$tag\$$" -- '*.go' | $(PACKAGES)); \
	  $(GO) vet -tags $$tag $$packages && $(GO) tool staticcheck -tags $$tag $$packages || exit; done))

fmt-check:
	@out=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$out" || { echo "not gofmt-ed: $$out"; exit 1; }

size-check: # a binary in the repository stays in every clone for ever
	@out=$$(git ls-files -z | xargs -0 -r sh -c 'find "$$@" -maxdepth 0 -size +1048576c' sh); test -z "$$out" || { echo "tracked and over 1 MiB: $$out"; exit 1; }

generated:
	$(call timed,generated,.ci/generated)

check: lint test ## make lint and make test

repeat: test-build ## before a commit: edited tests 20 times, and the race detector. [BASE=HEAD BUDGET=5m]
	@$(GATE) repeat $(if $(BASE),-base '$(BASE)') $(if $(BUDGET),-budget '$(BUDGET)') $(if $(TIMES),-times '$(TIMES)')

steady: test-build ## the gate's tests of whole nodes, 50 times; TESTS='TestA TestB' picks
	@$(GATE) steady -times '$(or $(TIMES),50)' $(TESTS)

gate: test-build ## the tests that every change passes beside make test; .ci/run runs them all
	@$(GATE) tier -strict gate

api: $(GATE) ## Go programs for the latest release still compile
	@$(GATE) run api

ci: test-build ## all other tests; PART=3 picks one part. ".ci/install ci" installs their tools
	@$(GATE) tier -strict $(or $(PART),ci)

run: $(if $(NAME),test-build,$(GATE)) ## list the runs, or start one: make run NAME=jobs [SIZE=small] [ARGS='-jobs 500']
	$(if $(filter-out small full,$(SIZE)),$(error SIZE is $(SIZE), want small or full))
	@$(GATE) $(if $(NAME),run $(if $(filter small,$(SIZE)),-small) $(NAME) $(value ARGS),list)

# go run would not pass SIGTERM on.
SIMULATOR = sim/$(or $(LIMITS),run)
SIM = $(GO) build -o bin/test/$(SIMULATOR) ./tests/$(SIMULATOR) && exec bin/test/$(SIMULATOR) $(if $(ONLY),-$(ONLY))

sim: ## simulated clusters: make sim [SEED=7] [ONLY=transactions SEEDS=100000] [LIMITS=tight]
	@$(SIM) $(if $(SEED),-seed $(SEED),-first $(or $(FIRST),1) -seeds $(or $(SEEDS),1000))

soak: ## the same until told to stop, or for DURATION; what failed is kept in sim-failures
	$(SIM) -first $(or $(FIRST),1000000) $(if $(SEEDS),-seeds $(SEEDS)) $(if $(DURATION),-for $(DURATION))

# The kinds of faults and the two networks are in tests/chaos/doc.go.
CHAOS = $(if $(DURATION),-duration $(DURATION)) $(if $(SEED),-chaos.seed $(SEED)) $(if $(NETWORK),-chaos.network $(NETWORK))

chaos: $(GATE) ## random faults on real processes: make chaos DURATION=30m NODES=5 SEED=7
	$(GATE) run chaos $(CHAOS) $(if $(NODES),-nodes $(NODES))

unattended: $(GATE) ## seven nodes get no command while things break: make unattended DURATION=13m SEED=7
	$(GATE) run unattended $(CHAOS)

mutants: ## planted bugs, each of which a named test must find; MUTANTS=REGEXP picks
	$(GO) run ./tests/mutants -run '$(MUTANTS)'

bench: build ## a cluster of three processes under load
	.ci/bench

bench-peers: build ## ours beside etcd, hashicorp/raft, NATS and Redis
	cd tests/peers && GOFLAGS='$(OWN)' $(GO) run . $(BENCH_FLAGS)

bench-sides: test-build ## the CPU for a request: beside the latest release, and 12 nodes beside 4 clusters of 3
	cd tests/peers && $(GO) run . side-by-side $(BENCH_FLAGS)

bench-moves: test-build ## moving data: this build beside the latest release, Redis, Valkey and a bare stream
	cd tests/peers && $(GO) run . moves $(BENCH_FLAGS)

bench-links: test-build ## distant zones: this build beside etcd and a bare stream; needs root
	cd tests/peers && $(GO) run . links $(BENCH_FLAGS)

bench-scans: test-build ## the CPU for a scan: this build beside the latest release
	cd tests/peers && $(GO) run . scans $(BENCH_FLAGS)

reference: ## docs/reference/commands.md and docs/reference/metrics.md
	UPDATE_REFERENCE=1 $(GO) test -count=1 ./cmd/flotilla ./tests/compat -run '^(TestCommandReference|TestMetricsCompat)$$'

profile: ## make the profile by which the binary is optimised anew
	GOFLAGS='$(OWN)' .ci/profile

release: ## binaries, packages and images in dist/; PLATFORMS="linux/amd64" picks
	$(call timed,release,GOFLAGS='$(OWN)' deploy/release)

# timed NAME,COMMAND runs the command and prints how long it took.
define timed
@start=$$(date +%s); echo "== $(1)"; $(2); code=$$?; \
 echo "== $(1): $$(( $$(date +%s) - start )) s"; exit $$code
endef
