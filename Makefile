# The commands that matter:
#
#   make build   the product, bin/flotilla
#   make test    the tests of all packages, and the README's commands on a real cluster: a few minutes, needs only Go
#   make lint    formatting, linters and generated code
#   make ci      what CI proves besides: race detector, real processes, chaos, the web page: half an hour
#   make help    all commands

GO   ?= go
PKGS := ./...
TAGS := browser,chaos,process

# Go compiles every dependency anew for each set of flags. All commands use those of the product, and share
# what has been compiled. Only the race detector needs others. go test need not vet, because make lint does.
export CGO_ENABLED := 0
export GOFLAGS     := $(shell $(GO) env GOFLAGS) -vet=off '-pgo=$(CURDIR)/cmd/flotilla/default.pgo'

# Many tests wait for clocks, so more of them run at once than a small machine has cores.
UNIT := $(GO) test -parallel 4 -timeout 10m

.PHONY: help check build release test ci lint fmt-check size-check generated modules unit full race process chaos chaos-links chaos-archive chaos-short sim soak load jobs redis-units backups seeds readme bench bench-peers profile fuzz mutants mutants-short upgrades packages helm s3 etcd-judges backup-speed collections browser alerts alerts-recorded

help: ## this list
	@sed -n 's/^\([a-z0-9-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 16

build: ## the product, without cgo
	$(GO) build -o bin/flotilla ./cmd/flotilla

check: lint unit ## the quick loop while you change code

test: unit readme ## the quick tests of all packages, and the README's commands; needs only Go

ci: full race mutants-short process chaos-short browser helm s3 ## what CI runs besides lint, modules, test, etcd-judges and packages

release: ## binaries, packages and images in dist/; PLATFORMS="linux/amd64" picks
	$(call timed,release,deploy/release)

lint: fmt-check size-check generated ## formatting, vet, staticcheck (of all build tags), sizes of files, generated code
	$(call timed,vet,$(GO) vet $(PKGS) && $(GO) vet -tags $(TAGS) ./internal/testkit/chaos ./node ./tests/...)
	$(call timed,staticcheck,$(GO) tool staticcheck $(PKGS) && $(GO) tool staticcheck -tags $(TAGS) ./internal/testkit/chaos ./node ./tests/...)

fmt-check:
	@out=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$out" || { echo "not gofmt-ed: $$out"; exit 1; }

size-check: # a binary in the repository stays in every clone for ever
	@out=$$(git ls-files -z | xargs -0 -r sh -c 'find "$$@" -maxdepth 0 -size +1048576c' sh); test -z "$$out" || { echo "tracked and over 1 MiB: $$out"; exit 1; }

generated:
	$(call timed,generated,.ci/generated)

modules: ## each Go module of the repository builds and is tidy; asks the registry of Go modules
	$(call timed,modules,.ci/modules)

unit: ## the tests of all packages, with few seeds of the simulations
	$(call timed,unit,$(UNIT) -short $(PKGS))

full: ## the tests of all packages in which "make unit" leaves something out, in full
	$(call timed,full,$(UNIT) $$(git grep -l 'testing\.Short()' -- '*_test.go' | xargs -n 1 dirname | sort -u | sed 's|^|./|'))

race: ## the tests of all packages with goroutines under the race detector; needs a C compiler
	$(call timed,race,if command -v $$($(GO) env CC) >/dev/null; then CGO_ENABLED=1 $(GO) test -race -pgo=off -short -timeout 15m $$(.ci/concurrent); \
	  else echo "SKIPPED race: no C compiler"; fi)

process: build ## real processes: kill -9, restart, load
	$(call timed,process,$(GO) test -count=1 -p 1 -timeout 25m -tags process ./tests/process/... ./tests/upgrade)

browser: build ## the web page in Chromium, also while things happen to a real cluster
	$(call timed,browser,$(GO) test -count=1 -timeout 10m -tags browser ./tests/browser)

alerts: ## the alert rules, on metrics of failures, and the dashboard; needs promtool, of the Debian package prometheus
	$(call timed,alerts,$(GO) test -count=1 -timeout 5m -v ./tests/alerts)

alerts-recorded: build ## break clusters, and record their metrics for the test above; the full disk needs root
	$(GO) test -count=1 -timeout 30m -tags process,long ./tests/alerts -v -run '^TestRecord' -record

upgrades: build ## ten rolling upgrades in a row under load, and every mixture of builds: make upgrades ROLLS=10
	$(GO) test -count=1 -timeout 2h -tags process,long ./tests/upgrade -v -rolls $(or $(ROLLS),10) -orders

helm: build ## the Helm chart, with real nodes in the place of pods
	$(call timed,helm,cd deploy/helm/test && if why=$$($(GO) list -deps -test . 2>&1 >/dev/null); then $(GO) test -count=1 -timeout 10m -v .; \
	  elif echo "$$why" | grep -q "go mod tidy"; then echo "$$why"; false; else echo "SKIPPED helm: $$why"; fi)

s3: ## backups on S3 servers, with a proxy that delays, refuses, cuts and loses answers
	$(call timed,s3,cd tests/s3 && if why=$$($(GO) list -deps -test . 2>&1 >/dev/null); then $(GO) test -count=1 -timeout 5m .; \
	  elif echo "$$why" | grep -q "go mod tidy"; then echo "$$why"; false; else echo "SKIPPED s3: $$why"; fi)

etcd-judges: build ## Kubernetes' storage tests and API server, etcd's robustness tests and Patroni, on the etcd port: make etcd-judges JUDGE=Robustness ROUNDS=15
	$(call timed,etcd-judges,$(GO) test -count=1 -timeout 30m -tags process ./tests/process -v -run '^TestEtcdJudge$(JUDGE)' -etcd-judges -etcd-rounds $(or $(ROUNDS),3))

# The kinds of faults and the two networks are in tests/chaos/doc.go.
CHAOS   = $(GO) test -count=1 -tags chaos ./tests/chaos
NETWORK ?= auto

chaos: ## faults drawn from SEED, on NODES processes, for DURATION: make chaos DURATION=30m NODES=5 SEED=7
	$(CHAOS) -v -timeout 24h -run '^(TestChaos|TestMajoritiesRing|TestDiskReallyFull)$$' -duration $(or $(DURATION),30m) -nodes $(or $(NODES),3) \
	  -chaos.seed $(or $(SEED),0) -chaos.network $(NETWORK)

chaos-links: ## one link between two nodes at a time cut, and all links slow: make chaos-links DURATION=30m NODES=5 DELAY=100ms SEED=7
	$(CHAOS) -v -timeout 24h -run '^TestLinks$$' -duration $(or $(DURATION),30m) -delay $(or $(DELAY),50ms) -nodes $(or $(NODES),3) -chaos.seed $(or $(SEED),0)

chaos-archive: ## an archive of backups during random faults: make chaos-archive DURATION=10m SEED=7
	$(CHAOS) -v -timeout 24h -run '^TestArchive$$' -duration $(or $(DURATION),10m) -nodes $(or $(NODES),3) -chaos.seed $(or $(SEED),0) -chaos.network $(NETWORK)

chaos-short: ## all tests of tests/chaos: each fault once, on real processes, and half a minute of drawn ones
	$(call timed,chaos-short,$(GO) test -tags chaos ./internal/testkit/chaos && $(CHAOS) -timeout 1h -chaos.network $(NETWORK))

SIM = $(GO) run ./tests/sim/$(or $(LIMITS),run) $(if $(ONLY),-$(ONLY))

sim: ## replay a seed of the simulation of clusters: make sim SEED=7; small ones: make sim ONLY=transactions SEEDS=100000
	@$(SIM) $(if $(SEED),-seed $(SEED),-first $(or $(FIRST),1) -seeds $(or $(SEEDS),1000))

soak: ## seeds of the simulation until told to stop, or for DURATION, with LIMITS=tight too; what failed is kept in sim-failures
	$(SIM) -first $(or $(FIRST),1000000) $(if $(SEEDS),-seeds $(SEEDS)) $(if $(DURATION),-for $(DURATION))

load: build ## DURATION of full load with flat memory, and the long tests at full size
	$(GO) test -count=1 -timeout 3h -tags process ./tests/process -v \
	  -run '^(TestSoak|TestAwayUnderLoad|TestAStoppedNodeCostsNoMemory|TestNewReplicaSpeed|TestManyKeys|TestManyGroups|TestPagesCost|TestRedisBenchmarkOnACluster|TestIncrementsThroughEverything|TestOnceThroughEverything|TestCachesFollowTheCluster|TestOthersDuringLargeRequests)$$' -soak $(or $(DURATION),10m)
	$(GO) test -count=1 -timeout 1h ./node -run '^TestLongTenNodes$$' -v -scale-bytes 1000000000
	$(GO) test -count=1 -timeout 1h ./tests/sim -run '^(TestEachStepOfAMove|TestAnOperatorsHour)$$' -all-steps -orders 1h
	$(GO) test -count=1 -timeout 2h ./shardctrler -run '^TestPlansInAnyHistory$$' -rapid.checks=$(or $(HISTORIES),100000)

jobs: build ## Sidekiq, Celery, BullMQ and Laravel do 100,000 jobs each, while nodes are killed: make jobs JOBS=2000 BATCH=1000 LIBRARY=BullMQ
	$(GO) test -count=1 -timeout 24h -tags process ./tests/process -v -run '^TestJobs$$/$(LIBRARY)' -jobs $(or $(JOBS),100000) -job-batch $(or $(BATCH),1)

redis-units: build ## the tests that Redis 7.0 has for itself; downloads its source, unless REDIS=DIR has it; needs tclsh
	$(if $(REDIS),,.ci/redis-source $(CURDIR)/bin/redis)
	$(GO) test -count=1 -timeout 1h -tags process ./tests/process -v -run '^TestRedisUnits$$' -redis-source $(or $(REDIS),$(CURDIR)/bin/redis)

backups: build ## N backups and N moments under load with kills and moves, each restored into another cluster: make backups N=20 DURATION=1h
	$(GO) test -count=1 -timeout 6h -tags process ./tests/process -v -run '^TestBackup$$' -backups $(or $(N),20) -backup-load $(or $(DURATION),0)

backup-speed: build ## a backup of GB under full load and its restore, compared with the load alone and the bare disk: make backup-speed GB=10
	$(GO) test -count=1 -timeout 3h -tags process ./tests/process -v -run '^TestBackupSpeed$$' -backup-gb $(or $(GB),10)

collections: build ## ten million members in a set, a million hashes, and a list that grows for an hour: make collections DURATION=10m MEMBERS=1000000 HASHES=100000
	$(GO) test -count=1 -timeout 24h -tags process ./tests/process -v -run '^TestCollections$$' -grow $(or $(DURATION),1h) -members $(or $(MEMBERS),10000000) -hashes $(or $(HASHES),1000000)

readme: build ## the README's commands, as a new user would run them
	$(call timed,readme,$(GO) test -count=1 -timeout 5m -tags process ./tests/readme/...)

packages: ## build package and image, and run three nodes from each; needs root. go install, and the client in another module
	$(call timed,release,PLATFORMS=linux/$$($(GO) env GOARCH) deploy/release)
	$(call timed,packages,$(GO) test -count=1 -timeout 10m -tags process ./tests/readme -run '^(TestInstall|TestImage|TestOutsideTheCheckout)$$' -install -v)

seeds: ## more seeds of the one-group simulation: make seeds SEEDS=5000
	$(GO) test -count=1 -timeout 60m ./raft/rafttest -run Simulation -seeds $(or $(SEEDS),5000)

mutants: ## planted bugs, each of which a named test must find; MUTANTS=REGEXP picks
	$(GO) run ./tests/mutants -run '$(MUTANTS)'

mutants-short: ## three fast ones: the machinery works
	$(call timed,mutants-short,$(GO) run ./tests/mutants -run '^(vote-not-durable|old-term-counted|learner-counted)$$')

fuzz: ## each fuzz target for FUZZTIME
	.ci/fuzz $(or $(FUZZTIME),30s)

bench: build ## a cluster of three processes under load
	.ci/bench

profile: ## make the profile by which the binary is optimised anew
	.ci/profile

bench-peers: build ## ours beside etcd, hashicorp/raft, NATS and Redis
	cd tests/peers && $(GO) run . $(BENCH_FLAGS)

.PHONY: api
api: ## Go programs that were written for a release still compile; needs the git history
	$(call timed,api,cd tests/compat/goapi && $(GO) test -count=1 -timeout 10m .)


# timed NAME,COMMAND runs the command and prints how long it took.
define timed
@start=$$(date +%s); echo "== $(1)"; $(2); code=$$?; \
 echo "== $(1): $$(( $$(date +%s) - start )) s"; exit $$code
endef
