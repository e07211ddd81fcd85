// Peers compares Flotilla with similar systems, its peers. It measures them in turn, in one run on
// one machine, with the same callers, keys and values. Every server is a separate process on
// loopback. Each round starts a system anew, measures it and stops it. The results are the medians
// of the rounds.
//
//	make bench-peers                               # builds the binary first
//	cd tests/peers
//	go run . -duration 10s -rounds 5 -json run.json
//	go run . -quick -systems 'flotilla,nats-*' -workloads 'put-*'
//	go run . charts -json run.json -out charts     # draws what was measured
//	go run . ycsb -kvrocks PATH                    # YCSB A to F, with more data than the caches
//	go run . storage -before OLD_BINARY            # large values, short scans and FLUSHALL
//	go run . slow-disk -before-source OLD_CHECKOUT # GET on a disk that takes 0.5 ms
//
// peer.go lists the systems, and workload.go the workloads. GOMAXPROCS in the environment applies
// to all servers written in Go, and to the client.
//
//   - Settings are the defaults, except that Flotilla's balancing is off.
//   - Reads and single writes begin once the servers are idle, or after 10 s.
//   - The system flotilla-used has a million further keys, receipts, large hashes, expiries and a watcher. It has just been
//     filled and restarted.
//   - To compare two builds, add -before BINARY, and the system before if you list the systems.
//   - Single rounds differ by up to a factor of 1.6.
//
// The sub-command ycsb uses single servers that sync each write, and records of 1,000 bytes. There are 64 callers, but 4 for
// workload E, and the load uses pipelines of 32. Flotilla's cache of names takes more than 10 s to fill, so a short run of
// E measures a cold cache.
//
// The sub-commands side-by-side, moves, links and scans measure the binary of make test-build, which has no PGO. For
// figures of the manual, run make build, and pass its binary with -flotilla.
//
// # Side by side
//
// The speed of a machine drifts, so runs in turn cannot show a gain of a tenth. The sub-command side-by-side therefore
// loads two sides at the same time, and compares the CPU time that their servers use for a request.
//
//	make bench-sides                               # both tables, in about 15 minutes
//	go run . side-by-side -list
//	go run . side-by-side -rows 'gain-redis-*' -before OLD_BINARY -profiles DIR
//
// The rows gain-* compare the latest release with this build. Their ratio is the gain. The rows scale-* compare four
// clusters of 3 nodes with one of 12, with equal callers for each node. Their ratio is the efficiency: at 100 %, the large
// cluster would serve four times as much as a small one if each node had its own cores. sides_rows.go lists the rows.
//
//   - Each caller sends its next request or pipeline as soon as it has a response. The keys are chosen at random from
//     10,000 that exist, and values have 256 bytes. An error or a missing key fails the row.
//   - The clients run in this process, on a quarter of the cores. All servers share the other cores. If that leaves
//     less than a core for six servers, as in the rows with 12 nodes on a small machine, all processes share all cores.
//   - The Redis clients are go-redis. In the rows gain-* and scale-*, both sides get the Go client of this source
//     tree, so a change of that client affects both.
//   - A cluster is created with the groups that its planner would choose. A row begins once the planner has nothing left
//     to do and the preferred leaders lead. Balancing is off from then on. The tables mark a row during which a leader
//     changed.
//   - A cluster is kept if the next row uses it too, and stopped otherwise.
//   - The load runs without a pause. After the warm-up, each round takes the difference between two samples of
//     /proc/PID/stat and /proc/PID/io. So the CPU time includes what the servers would use while idle, and the system
//     calls are only the reads and writes of sockets and files. A row's ratio is the median of the rounds' ratios.
//   - The two sides compete for the cores, so their rates are lower than those of a cluster that runs alone.
//   - The nodes do not inherit GOGC and GOMEMLIMIT.
//   - Redis Cluster has only masters, which sync each write.
//
// The rows txn-* are gains of transactions, on 3 nodes with 4 groups. They differ from the others:
//
//   - MGET and MSET use 100,000 keys with values of 100 bytes, and count as one request. A transfer uses two of 10,000
//     accounts. With skew, one account has 15 % of the uses.
//   - Each side has the Go client of its own version, in a separate process. The baseline has that of the latest release,
//     even with -before.
//   - A call that times out does not fail the row, and does not count as a request. The table shows their number. The Go
//     client has its default timeout of 10 s. For Redis commands, the errors NOTAPPLIED and UNKNOWN count as timeouts.
//   - In the rows *-lone, compare the rates. Most of their CPU time is that of idle nodes and of waking threads.
//
// Build both binaries with PGO or both without. The time of a failover is measured by a test that takes any binary:
//
//	FLOTILLA_BIN=BINARY go test -tags process ./tests/process -run KillLeaderUnderLoad -v -count 20
//
// # Moves
//
// The sub-command moves measures how fast data moves, what that costs, and what clients notice. The sides run in turn.
// The side before is the latest release. The table has the medians of three rounds.
//
//	make bench-moves BENCH_FLAGS='-cases growth,drain -values 100,1000'
//	go run . moves -cases same -values 1000 -sides new -rates 200 -mb 300 -rounds 1 -profiles DIR
//
// The cases are:
//
//   - same and different: one shard moves between two groups on the same three nodes, or on six nodes. Redis, Valkey
//     and the bare stream run in the case different.
//   - growth: three nodes join a cluster of three with 1,024 shards.
//   - drain and drain-one: three nodes or one node of six are drained. The second moves only replicas.
//   - replica: a follower of the only group is replaced by a new replica on a fourth node.
//   - hot: like same, with 64 callers that send to the moving shard as fast as they can.
//
// Growth and drains have 300 MB, and two rows. The first ends when each new node stores nine tenths of the mean, or when the
// drained nodes store nothing. The second ends when the planner rests. "Copied to least" compares the copies of shards that
// were stored anew with the fewest that any plan needs.
//
// A move lasts until the old copy is deleted. The seconds count from the order. All other results count only the time in
// which a copy runs or is queued, and not the planner's fixed delays. Rates refer to all keys and values of the cluster, even
// if only a part of them moves. The CPU time includes that for the clients' requests. A latency counts from when its request
// was due. A failed request, a wrong record, or an increment that was lost or repeated fails the run.
//
// # Links
//
// The sub-command links measures copies, latencies and bytes between three distant zones, over the kernel's TCP. It needs
// root. Package zones describes its network.
//
//	make bench-links
//	go run . links -cases shard,puts -sides before,new -before OLD_BINARY
//
// TCP uses CUBIC. Each link has a queue of 50 ms, and drops packets when it is full. Packets have up to 9,000 bytes, so TCP
// recovers from a loss sooner than with 1,500. There are two groups with a replica in each zone, and no TLS. The cases are:
//
//   - shard: 40 MB of random values move between groups that are led in different zones, idle and beside 50 puts a second
//     to that shard. Links have 200 Mbit/s and round trips of 60 ms. The references are a new TCP stream, and the same copy
//     without a delay.
//   - replica: a replica with that data moves to another node, outside the leader's zone. Links and references are the same.
//   - puts: the p90 of 50 small puts a second, beside 8 writers of 1 MB to another group with the same leader. Links have
//     50 Mbit/s and 20 ms. The references are the same puts alone and beside a bare stream to each follower, and etcd.
//   - bytes: all bytes between zones, with TCP and IP, while 8 MB of made-up JSON are written in values of 10 KB, and while
//     they move.
//
// A copy has two rates. The first is that of its link, from 20 to 90 % of the data's size. The second counts the whole
// order, with its set-up and verification. The copies use new connections, so TCP's slow start is a large part of their
// time. A latency counts from when its request was due. A failed request or a wrong record fails the run.
//
// # Scans
//
// The sub-command scans compares the CPU time that the servers of the latest release and of this build use for a scan.
// Each side has the Go client of its own version, which is built from source. scans_rows.go lists the rows.
//
//	make bench-scans
//	go run . scans -setups one -rows 'prefix,cold-*' -sides new -keys 200000 -profiles DIR
//
// The clusters have 1,024 shards in 4 groups. The setups one and three have that many nodes, and a million keys with
// values of 100 bytes. Their scans have one caller. The setup ycsb is workload E of the sub-command ycsb. A call that
// fails or finds a wrong number of keys ends its setup.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

// options holds the flags of a run. parseOptions describes them.
type options struct {
	binary        string
	earlierBinary string
	hashiraftDir  string
	duration      time.Duration
	rounds        int
	valueSize     int
	keys          int
	requests      int
	systems       string
	workloads     string
	jsonFile      string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	name := ""
	if len(os.Args) > 1 {
		name = os.Args[1]
	}
	switch name {
	case "etcd-member":
		exit(runEtcdMember(ctx, os.Args[2:]))
	case "bare-member":
		exit(runBareMember(ctx, os.Args[2:]))
	case "nats-member":
		exit(runNATSMember(ctx, os.Args[2:]))
	case "ycsb":
		exit(runYCSB(ctx, os.Args[2:]))
	case "storage":
		exit(runStorage(ctx, os.Args[2:]))
	case "slow-disk":
		exit(runSlowDisk(ctx, os.Args[2:]))
	case "side-by-side":
		exit(runSideBySide(ctx, os.Args[2:]))
	case "moves":
		exit(runMoves(ctx, os.Args[2:]))
	case "links":
		exit(runLinks(ctx, os.Args[2:]))
	case "scans":
		exit(runScans(ctx, os.Args[2:]))
	case "charts":
		exit(runCharts(os.Args[2:]))
	}
	o, err := parseOptions()
	if err != nil {
		exit(err)
	}
	exit(compare(ctx, o))
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func parseOptions() (options, error) {
	var o options
	flag.StringVar(&o.binary, "flotilla", "../../bin/flotilla", "the binary to measure")
	flag.StringVar(&o.earlierBinary, "before", "", "an earlier binary to measure in turn with it, as the systems before and before-used")
	flag.StringVar(&o.hashiraftDir, "hashiraft", "hashiraft", "the folder with the source of the hashicorp-raft nodes")
	flag.DurationVar(&o.duration, "duration", 8*time.Second, "the duration of each measurement")
	flag.IntVar(&o.rounds, "rounds", 3, "how often each measurement is repeated; the results are the medians")
	flag.IntVar(&o.valueSize, "value-size", 256, "bytes of a value")
	flag.IntVar(&o.keys, "keys", 100_000, "size of the key space")
	flag.IntVar(&o.requests, "requests", 1_000_000, "the number of requests that redis-benchmark sends for each measurement")
	flag.StringVar(&o.systems, "systems", "*", "the systems to measure: names or patterns, separated by commas")
	flag.StringVar(&o.workloads, "workloads", "*", "the workloads to run: names or patterns, separated by commas")
	flag.StringVar(&o.jsonFile, "json", "", "write all that was measured to this `FILE` too")
	quick := flag.Bool("quick", false, "a smoke test: one round of 2 s each")
	flag.Parse()
	if *quick {
		o.rounds, o.duration, o.requests = 1, 2*time.Second, 100_000
	}
	switch {
	case flag.NArg() > 0:
		return o, fmt.Errorf("%q: there is no such sub-command", flag.Arg(0))
	case o.rounds < 1 || o.duration <= 0 || o.valueSize < 1 || o.keys < 1 || o.requests < 1:
		return o, fmt.Errorf("rounds, duration, value size, keys and requests must be positive")
	}
	// Some servers are started in folders of their own.
	var err error
	if o.binary, err = filepath.Abs(o.binary); err == nil && o.earlierBinary != "" {
		o.earlierBinary, err = filepath.Abs(o.earlierBinary)
	}
	return o, err
}

// flagsOf returns the flags of this run for the report. It leaves out those that name local paths.
func flagsOf(flagSet *flag.FlagSet) map[string]string {
	flags := make(map[string]string)
	flagSet.VisitAll(func(f *flag.Flag) {
		switch f.Name {
		case "flotilla", "before", "hashiraft", "json":
		default:
			flags[f.Name] = f.Value.String()
		}
	})
	return flags
}
