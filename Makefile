# The commands that matter:
#
#   make build   the product, bin/flotilla
#   make test    the quick tests of all packages, and the README's commands on a real cluster; needs only Go
#   make lint    formatting, linters and generated code
#   .ci/run      the gate that every change passes: make lint, make test and make gate
#   make ci      all other tests: before a release, and each when its subject has changed
#   make help    all commands
#
# docs/testing.md describes the two tiers.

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

# Tests run the product as test-build makes it. Those that measure speed run bin/flotilla.
export FLOTILLA_BIN ?= $(CURDIR)/bin/test/flotilla
MEASURED := FLOTILLA_BIN='$(CURDIR)/bin/flotilla'

# All tests run through tests/gate, which lists what was skipped, and fails if nothing has run.
GATE := bin/test/gate
TEST := $(GATE) test
# Many tests wait for clocks and disks, so more of them run at once than the machine has cores.
UNIT := $(TEST) -p $(shell expr $$(getconf _NPROCESSORS_ONLN) + 1) -parallel 4 -timeout 20m
# Property tests (package rapid) draw a fifth of their usual cases, and half of the steps.
FEW  := RAPID_CHECKS=20 RAPID_STEPS=15
LONG := $(TEST) -count=1 -tags process,long

# With a larger heap the compiler and the quick tests need a fifth less CPU. The limit is for each process.
unit test-build generated $(GATE): export GOGC := 400
unit test-build generated $(GATE): export GOMEMLIMIT := 1500MiB

MAKEFLAGS += --no-print-directory

.PHONY: help build test-build $(GATE) check test gate ci release lint fmt-check size-check generated modules peers valkey unit long api slots race race-rest process process-long chaos chaos-upgrade chaos-links chaos-archive chaos-damage chaos-short unattended sim soak load scale jobs redis-units backups seeds readme bench bench-peers bench-sides profile fuzz mutants mutants-short upgrades packages helm s3 etcd-judges backup-speed verify-speed large-move crowds switch-speed collections browser alerts alerts-recorded

# make help lists these groups, and then all other targets that have a description.
EVERYDAY   := build check test lint gate ci
GATE_PARTS := unit readme api slots race process
CI_PARTS   := modules peers long race-rest mutants-short process-long chaos-short browser helm s3 etcd-judges packages
BENCHMARKS := bench bench-peers bench-sides backup-speed verify-speed switch-speed
UPKEEP     := reference alerts-recorded profile release
DESCRIBED   = $(shell sed -n 's/^\([a-z0-9-]*\):.*\#\# .*/\1/p' Makefile)
describe    = echo '$(1)'; for name in $(2); do sed -n "s/^\($$name\):.*\#\# /  \1\t/p" Makefile; done | expand -t 20; echo

help:
	@$(call describe,Every day:,$(EVERYDAY))
	@$(call describe,Parts of test and gate:,$(GATE_PARTS))
	@$(call describe,Parts of ci:,$(CI_PARTS))
	@$(call describe,Benchmarks:,$(BENCHMARKS))
	@$(call describe,Generated files:,$(UPKEEP))
	@$(call describe,Further proofs:,$(filter-out $(EVERYDAY) $(GATE_PARTS) $(CI_PARTS) $(BENCHMARKS) $(UPKEEP),$(DESCRIBED)))

.PHONY: reference
reference: ## docs/commands.md and docs/metrics.md
	UPDATE_REFERENCE=1 $(GO) test -count=1 ./cmd/flotilla ./tests/compat -run '^(TestCommandReference|TestMetricsCompat)$$'

build: ## the product, without cgo
	GOFLAGS='$(OWN)' $(GO) build -o bin/flotilla ./cmd/flotilla

test-build: $(GATE)
	$(GO) build -ldflags=-w -o bin/test/flotilla ./cmd/flotilla

$(GATE):
	@$(GO) build -o $@ ./tests/gate

check: lint unit ## the quick loop while you change code

test: $(GATE) ## the quick tests of all packages, and the README's commands; needs only Go. STRICT=1 fails on an unexpected skip
	@$(GATE) run $(if $(STRICT),-strict) $(MAKE) unit readme

gate: $(GATE) ## the tests that every change passes beside make test; fails on an unexpected skip. ".ci/install gate" installs their tools
	@$(GATE) run -strict $(MAKE) api slots race process

ci: $(GATE) ## all tests beyond the gate; fails on an unexpected skip. ".ci/install ci" installs their tools
	@$(GATE) run -strict $(MAKE) --keep-going $(CI_PARTS)

release: ## binaries, packages and images in dist/; PLATFORMS="linux/amd64" picks
	$(call timed,release,GOFLAGS='$(OWN)' deploy/release)

# The linters see all code with all tags. That hides the files that a tag excludes, so their packages get a second pass.
UNTAGGED = $$(git grep -lE '^//go:build .*!($(subst $(comma),|,$(TAGS)))' -- '*.go' | $(PACKAGES))
PACKAGES = xargs -n 1 dirname | sort -u | sed 's|^|./|'
comma := ,

lint: export GOGC := 200
lint: fmt-check size-check generated ## formatting, vet, staticcheck (of all build tags), sizes of files, generated code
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

modules: ## each Go module of the repository builds, passes vet and is tidy; asks the registry of Go modules
	$(call timed,modules,.ci/modules)

peers: $(GATE) ## the tests of the program behind bench-peers
	$(call timed,peers,$(TEST) -C tests/peers -count=1 .)

valkey: test-build ## the rules of users for databases, compared with a server of Valkey 9.1: make valkey SERVER=PATH
	$(LONG) -timeout 30m ./tests/process -v -run '^TestDatabaseRulesAsValkey$$' -valkey-server $(or $(SERVER),valkey-server)

unit: $(GATE) ## the quick tests of all packages
	$(call timed,unit,$(FEW) $(UNIT) ./...)

long: $(GATE) ## the tests named TestLong...: more seeds, and larger sizes
	$(call timed,long,$(UNIT) -timeout 1h -tags long -run '^TestLong' $$(git grep -l '^//go:build long$$' -- '*_test.go' | $(PACKAGES)))

# The gate runs the race detector on the packages that serve requests. The tests of node also take it through the stores
# and multiraft, whose own tests need minutes with it. make ci runs those, and the other concurrent packages,
# such as raft/rsm, which nodes do not use.
# node comes first, because it takes longest.
# Only the compiler gets a larger heap, because the race detector multiplies a test's memory.
race-on  = export CGO_ENABLED=1; GOGC=400 $(GO) list -race -test -export $(1) >/dev/null && $(FEW) $(UNIT) -race $(1)
SERVING := '^\./(client|gossip|node|resp|shardctrler|shardkv|raft/transport|internal/(etcd|redis/pubsub))(/|$$)'

race: $(GATE) ## the race detector on the concurrent packages that serve requests; needs a C compiler
	$(call timed,race,$(call race-on,./node $$(.ci/concurrent | grep -E $(SERVING))))

race-rest: $(GATE) ## the race detector on the other concurrent packages
	$(call timed,race-rest,$(call race-on,$$(.ci/concurrent | grep -Ev $(SERVING))))

api: $(GATE) ## Go programs that were written for a release still compile; needs the git history
	$(call timed,api,$(TEST) -C tests/compat/goapi -count=1 -timeout 15m .)

WITH_SLOTS := Promises|RedisHistories|PipelinesKeepTheirOrder|RepliesOfAllNodesAddUp|AClusterClientGoesOn|ThePauseOfAMove|KeysOfAbandonedTransactions|AShortScanFetchesLittle|EtcdWatchesAndLeases|AnImportAppliesEachWriteOnce|AnExportKeepsTheKeysOfOthers

# One case of TestPromises is left out, because it often finds a known fault in the order of channels; see docs/plan-93.md.
slots: $(GATE) ## tests of the Redis port, moves and imports again, with --hash slots
	$(call timed,slots,FLOTILLA_TEST_HASH=slots $(UNIT) ./tests/virtual -run '^Test($(WITH_SLOTS))$$' -skip '^TestPromises$$/^unplugged-leader$$')

PROCESS := ./tests/process/... ./tests/internal/processes ./tests/upgrade ./examples/bank

process: test-build ## real processes: kill -9, disks, signals, and a rolling upgrade from the last release
	$(call timed,process,$(TEST) -count=1 -p 1 -timeout 25m -tags process $(PROCESS))

process-long: test-build ## all tests with real processes: also the libraries of other languages, and all earlier releases
	$(call timed,process-long,$(LONG) -p 1 -timeout 2h $(PROCESS))

browser: test-build ## the web page in Chromium, also while things happen to a real cluster
	$(call timed,browser,$(TEST) -count=1 -timeout 10m -tags browser ./tests/browser)

alerts: $(GATE) ## the alert rules, on metrics of failures, and the dashboard; needs promtool, of the Debian package prometheus
	$(call timed,alerts,$(TEST) -count=1 -timeout 5m -v ./tests/alerts)

alerts-recorded: test-build ## break clusters, and record their metrics for the test above; the full disk needs root
	$(LONG) -timeout 30m ./tests/alerts -v -run '^TestRecord' -record

upgrades: build $(GATE) ## ten rolling upgrades in a row under load, and every mixture of builds: make upgrades ROLLS=10
	$(MEASURED) $(LONG) -timeout 2h ./tests/upgrade -v -rolls $(or $(ROLLS),10) -orders

helm: test-build ## the Helm chart, with real nodes in the place of pods
	$(call timed,helm,$(TEST) -C deploy/helm/test -count=1 -timeout 20m .)

s3: $(GATE) ## backups on S3 servers, with a proxy that delays, refuses, cuts and loses answers
	$(call timed,s3,$(TEST) -C tests/s3 -count=1 -timeout 10m .)

etcd-judges: test-build ## Kubernetes' storage tests and API server, etcd's robustness tests, Patroni and Vault, on the etcd port: make etcd-judges JUDGE=Robustness ROUNDS=15
	$(call timed,etcd-judges,PATH="$$PATH:$(CURDIR)/bin/tools/bin" $(LONG) -timeout 30m ./tests/process -v -run '^TestEtcdJudge$(JUDGE)' -etcd-judges -etcd-rounds $(or $(ROUNDS),3))

# The kinds of faults and the two networks are in tests/chaos/doc.go.
CHAOS   = $(TEST) -count=1 -tags chaos ./tests/chaos
NETWORK ?= auto

chaos: $(GATE) ## faults drawn from SEED, on NODES processes, for DURATION: make chaos DURATION=30m NODES=5 SEED=7
	$(CHAOS) -v -timeout 24h -run '^(TestChaos|TestMajoritiesRing|TestDiskReallyFull)$$' -duration $(or $(DURATION),30m) -nodes $(or $(NODES),3) \
	  -chaos.seed $(or $(SEED),0) -chaos.network $(NETWORK)

chaos-links: $(GATE) ## one link between two nodes at a time cut, and all links slow: make chaos-links DURATION=30m NODES=5 DELAY=100ms SEED=7
	$(CHAOS) -v -timeout 24h -run '^TestLinks$$' -duration $(or $(DURATION),30m) -delay $(or $(DELAY),50ms) -nodes $(or $(NODES),3) -chaos.seed $(or $(SEED),0)

chaos-archive: $(GATE) ## an archive of backups during random faults: make chaos-archive DURATION=10m SEED=7
	$(CHAOS) -v -timeout 24h -run '^TestArchive$$' -duration $(or $(DURATION),10m) -nodes $(or $(NODES),3) -chaos.seed $(or $(SEED),0) -chaos.network $(NETWORK)

chaos-damage: $(GATE) ## flipped bits on all disks during random faults: make chaos-damage DURATION=10m SEED=7
	$(CHAOS) -v -timeout 24h -run '^TestDamage$$' -duration $(or $(DURATION),10m) -nodes $(or $(NODES),3) -chaos.seed $(or $(SEED),0) -chaos.network $(NETWORK)

chaos-upgrade: $(GATE) ## a rolling upgrade from the last release during random faults: make chaos-upgrade DURATION=10m SEED=7
	$(CHAOS) -v -timeout 24h -run '^TestUpgrade$$' -duration $(or $(DURATION),10m) -nodes $(or $(NODES),3) -chaos.seed $(or $(SEED),0) -chaos.network $(NETWORK)

unattended: $(GATE) ## seven nodes get no command while bits flip, machines are lost and crowds come; draws bin/unattended.svg: make unattended DURATION=12m SEED=7
	$(CHAOS) -v -timeout 24h -run '^TestUnattended$$' -unattended -duration $(or $(DURATION),45m) -chaos.seed $(or $(SEED),0) -chaos.network $(NETWORK) \
	  -picture $(CURDIR)/bin/unattended.svg

chaos-short: test-build ## all tests of tests/chaos: each fault once, on real processes, and half a minute of drawn ones
	$(call timed,chaos-short,$(TEST) -tags chaos ./internal/testkit/chaos && $(CHAOS) -timeout 1h -duration 30s -chaos.seed 4711 -chaos.network $(NETWORK))
	$(call timed,chaos-proxies,$(CHAOS) -timeout 1h -duration 30s -chaos.seed 4711 -chaos.network proxies -run '^TestChaos$$')

# go run would not pass SIGTERM on.
SIMULATOR = sim/$(or $(LIMITS),run)
SIM = $(GO) build -o bin/test/$(SIMULATOR) ./tests/$(SIMULATOR) && exec bin/test/$(SIMULATOR) $(if $(ONLY),-$(ONLY))

sim: ## replay a seed of the simulation of clusters: make sim SEED=7; small ones: make sim ONLY=transactions SEEDS=100000
	@$(SIM) $(if $(SEED),-seed $(SEED),-first $(or $(FIRST),1) -seeds $(or $(SEEDS),1000))

soak: ## seeds of the simulation until told to stop, or for DURATION, with LIMITS=tight too; what failed is kept in sim-failures
	$(SIM) -first $(or $(FIRST),1000000) $(if $(SEEDS),-seeds $(SEEDS)) $(if $(DURATION),-for $(DURATION))

load: build $(GATE) ## DURATION of full load with flat memory, and the long tests at full size
	$(MEASURED) $(LONG) -timeout 3h ./tests/process -v \
	  -run '^(TestSoak|TestAwayUnderLoad|TestAStoppedNodeCostsNoMemory|TestNewReplicaSpeed|TestManyKeys|TestManyGroups|TestPagesCost|TestRedisBenchmarkOnACluster|TestIncrementsThroughEverything|TestOnceThroughEverything|TestCachesFollowTheCluster|TestOthersDuringLargeRequests)$$' -soak $(or $(DURATION),10m)
	$(MEASURED) $(GO) test -tags process,long -timeout 1h ./tests/process -v -run '^$$' -bench '^BenchmarkRights$$' -benchtime 24x
	$(MEASURED) $(LONG) -timeout 1h ./tests/process -v -run '^TestLargestNumbers$$'
	$(TEST) -count=1 -timeout 1h -tags long ./node -run '^TestLongTenNodes$$' -v -scale-bytes 1000000000
	$(TEST) -count=1 -timeout 1h ./tests/sim -run '^(TestEachStepOfAMove|TestAnOperatorsHour)$$' -all-steps -orders 1h
	$(TEST) -count=1 -timeout 2h ./shardctrler -run '^TestPlansInAnyHistory$$' -rapid.checks=$(or $(HISTORIES),100000)

scale: build $(GATE) ## 40 nodes, 200 simulated ones, a group of 16 GiB and 30 million keys; needs 40 GiB of disk: make scale ONLY=RealSizeKeys
	$(MEASURED) $(LONG) -timeout 3h ./tests/process -v -run '^Test($(or $(ONLY),FromThreeToManyNodes|RealSize))' -soak 1m -real-size
	$(if $(ONLY),,$(LONG) -timeout 3h ./tests/sim -v -run '^TestLongALargeCluster$$' -nodes 200)

jobs: test-build ## Sidekiq, Celery, BullMQ and Laravel do 100,000 jobs each, while nodes are killed: make jobs JOBS=2000 BATCH=1000 LIBRARY=BullMQ
	$(LONG) -timeout 24h ./tests/process -v -run '^TestJobs$$/$(LIBRARY)' -jobs $(or $(JOBS),100000) -job-batch $(or $(BATCH),1)

redis-units: test-build ## the tests that Redis 7.0 has for itself; downloads its source, unless REDIS=DIR has it; needs tclsh
	$(if $(REDIS),,.ci/redis-source $(CURDIR)/bin/redis)
	$(LONG) -timeout 1h ./tests/process -v -run '^TestRedisUnits$$' -redis-source $(or $(REDIS),$(CURDIR)/bin/redis)

backups: test-build ## N backups and N moments under load with kills and moves, each restored into another cluster: make backups N=20 DURATION=1h
	$(LONG) -timeout 6h ./tests/process -v -run '^TestBackup$$' -backups $(or $(N),20) -backup-load $(or $(DURATION),0)

backup-speed: build $(GATE) ## a backup of GB under full load and its restore, compared with the load alone and the bare disk: make backup-speed GB=10
	$(MEASURED) $(LONG) -timeout 3h ./tests/process -v -run '^TestBackupSpeed$$' -backup-gb $(or $(GB),10)

verify-speed: build $(GATE) ## the time, CPU and memory of flotilla verify and of repairs, with MIB in one group: make verify-speed MIB=4096
	$(MEASURED) $(LONG) -timeout 3h ./tests/process -v -run '^TestVerifySpeed$$' -verify-mib $(or $(MIB),4096)

large-move: build $(GATE) ## a shard of MIB moves under load; needs about 2.5 times that of disk for each replica: make large-move MIB=8192 REPLICAS=3
	$(MEASURED) $(LONG) -timeout 3h ./tests/process -v -run '^TestALargeShardMovesUnderLoad$$' -move-mib $(or $(MIB),8192) -move-replicas $(or $(REPLICAS),3)

crowds: test-build ## crowds of clients at each port, and the nodes' memory: make crowds ONLY=redis/slow MIB=2048 TIMES=10 NODES=3
	$(LONG) -timeout 2h ./tests/crowds -v -run '$(if $(filter Mirrors Limits Resize,$(ONLY)),Test$(ONLY),TestCrowds/$(ONLY))' -mib $(or $(MIB),512) -times $(or $(TIMES),1) -nodes $(or $(NODES),3)

switch-speed: build $(GATE) ## the times of an import, of 20 take-overs and of an export, under load
	$(MEASURED) $(LONG) -timeout 1h ./tests/process -v -switch-times -import-keys 1000000 -take-overs 20 -export-mb 100 \
	  -run '^(TestImportOfManyKeys|TestImportOfLargeCollections|TestTakeOverSpeed|TestLongExport)$$'

collections: build $(GATE) ## ten million members in a set, a million hashes, and a list that grows for an hour: make collections DURATION=10m MEMBERS=1000000 HASHES=100000
	$(MEASURED) $(LONG) -timeout 24h ./tests/process -v -run '^TestCollections$$' -grow $(or $(DURATION),1h) -members $(or $(MEMBERS),10000000) -hashes $(or $(HASHES),1000000)

readme: test-build ## the README's commands, as a new user would run them
	$(call timed,readme,$(TEST) -count=1 -timeout 10m -tags process ./tests/readme/...)

packages: $(GATE) ## build package and image, and run three nodes from each; needs root. go install, and the client in another module
	$(call timed,release,GOFLAGS='$(OWN)' PLATFORMS=linux/$$($(GO) env GOARCH) deploy/release)
	$(call timed,packages,$(LONG) -timeout 10m ./tests/readme -run '^(TestInstall|TestImage|TestOutsideTheCheckout)$$' -install -v)

seeds: $(GATE) ## more seeds of the one-group simulation: make seeds SEEDS=5000
	$(TEST) -count=1 -timeout 60m ./raft/rafttest -run Simulation -seeds $(or $(SEEDS),5000)

mutants: ## planted bugs, each of which a named test must find; MUTANTS=REGEXP picks
	$(GO) run ./tests/mutants -run '$(MUTANTS)'

mutants-short: ## three fast ones: the machinery works
	$(call timed,mutants-short,$(GO) run ./tests/mutants -run '^(vote-not-durable|old-term-counted|learner-counted)$$')

fuzz: ## each fuzz target for FUZZTIME
	.ci/fuzz $(or $(FUZZTIME),30s)

bench: build ## a cluster of three processes under load
	.ci/bench

profile: ## make the profile by which the binary is optimised anew
	GOFLAGS='$(OWN)' .ci/profile

bench-peers: build ## ours beside etcd, hashicorp/raft, NATS and Redis
	cd tests/peers && GOFLAGS='$(OWN)' $(GO) run . $(BENCH_FLAGS)

bench-sides: test-build ## the CPU for a request: this build beside 0.5.0, and 12 nodes beside four clusters of 3
	cd tests/peers && $(GO) run . side-by-side $(BENCH_FLAGS)


# timed NAME,COMMAND runs the command and prints how long it took.
define timed
@start=$$(date +%s); echo "== $(1)"; $(2); code=$$?; \
 echo "== $(1): $$(( $$(date +%s) - start )) s"; exit $$code
endef
