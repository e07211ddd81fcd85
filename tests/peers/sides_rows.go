package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// product is the program that the nodes of a cluster run.
type product int

const (
	baselineBuild product = iota
	newBuild
	redisCluster
)

// setup describes one side of a row: one cluster, or several equal ones.
type setup struct {
	product         product
	clusters, nodes int
	// hasSlots selects --hash slots instead of xxhash.
	hasSlots bool
	// isForTransactions selects transactionKeys.
	isForTransactions bool
}

// mix is the percentage of requests that are writes.
type mix int

const (
	onlyReads     mix = 0
	tenthOfWrites mix = 10
	onlyWrites    mix = 100
)

// sideRow is one comparison. Its ratio is the CPU time for a request on the first side, divided by that on the second.
type sideRow struct {
	name, title string
	sides       [2]setup
	clients     clients
	mix         mix
}

// comparesBuilds reports whether the sides differ in their builds. Otherwise they differ in their sizes.
func (r sideRow) comparesBuilds() bool { return r.sides[0].product != r.sides[1].product }

// pipelineDepth is the number of commands in a pipeline.
const pipelineDepth = 16

// These clients grow with the cluster.
var (
	largeGoClients   = clients{kind: goClient, count: 1, isPerNode: true, callersEach: 1024}
	smallGoClients   = clients{kind: goClient, count: 1, isPerNode: true, callersEach: 128}
	clusterCallers   = clients{kind: clusterClient, count: 64, isPerNode: true, depth: 1}
	clusterPipelines = clients{kind: clusterClient, count: 8, isPerNode: true, depth: pipelineDepth}
	plainPipelines   = clients{kind: plainClient, count: 8, isPerNode: true, depth: pipelineDepth}
)

// allRows returns the rows in the order of their measurement.
func allRows() []sideRow {
	return inRunOrder(slices.Concat(gainRows(), orderRows(), transactionRows(), scaleRows()))
}

// gainRows returns the rows that compare the baseline with the new build.
func gainRows() []sideRow {
	var rows []sideRow
	add := func(name, title string, s setup, c clients, furtherMixes ...mix) {
		baseline, current := s, s
		baseline.product, current.product = baselineBuild, newBuild
		for _, m := range append([]mix{onlyReads, onlyWrites}, furtherMixes...) {
			rows = append(rows, newRow("gain-"+name, title, [2]setup{baseline, current}, c, m))
		}
	}

	three := setup{clusters: 1, nodes: 3}
	add("redis", "3 nodes", three, clients{kind: plainClient, count: 64, depth: 1}, tenthOfWrites)
	add("go96", "3 nodes", three, clients{kind: goClient, count: 96, callersEach: 1})
	add("pipelines", "3 nodes", three, clients{kind: plainClient, count: 64, depth: pipelineDepth})
	add("go1024", "3 nodes", three, largeGoClients)

	threeWithSlots := setup{clusters: 1, nodes: 3, hasSlots: true}
	add("cluster", "3 nodes with slots", threeWithSlots, clients{kind: clusterClient, count: 64, depth: 1})

	twelveWithSlots := setup{clusters: 1, nodes: 12, hasSlots: true}
	add("12-cluster", "12 nodes with slots", twelveWithSlots, clusterCallers)
	add("12-cluster-pipelines", "12 nodes with slots", twelveWithSlots, clusterPipelines)

	add("12-go128", "12 nodes", setup{clusters: 1, nodes: 12}, smallGoClients)
	return rows
}

// orderRows returns further rows of pipelines, which show the price of their order.
func orderRows() []sideRow {
	baseline, current := setup{product: baselineBuild, clusters: 1, nodes: 3}, setup{product: newBuild, clusters: 1, nodes: 3}
	row := func(name, title string, c clients, m mix) sideRow {
		c.count, c.depth = cmp.Or(c.count, 64), cmp.Or(c.depth, pipelineDepth)
		return newRow("order-"+name, title, [2]setup{baseline, current}, c, m)
	}
	return []sideRow{
		row("strings", "strings", clients{kind: plainClient}, tenthOfWrites),
		row("common", "four common keys", clients{kind: plainClient, commonKeys: 4}, onlyWrites),
		row("hashes", "hashes", clients{kind: plainClient, usesHashes: true}, onlyReads),
		row("hashes", "hashes", clients{kind: plainClient, usesHashes: true}, onlyWrites),
		row("hashes-common", "hashes, four common keys", clients{kind: plainClient, usesHashes: true, commonKeys: 4}, onlyWrites),
		row("tag", "one tag", clients{kind: plainClient, hasTags: true}, onlyWrites),
		row("bulk", "a bulk load", clients{kind: plainClient, count: 1, depth: 10_000}, onlyWrites),
		row("cluster", "strings", clients{kind: clusterClient}, onlyWrites),
	}
}

const (
	checksumScript = `local value, sum = redis.call('get', KEYS[1]), 0
		for i = 1, #value do sum = (sum * 31 + value:byte(i)) % 65521 end
		return sum`
	replaceScript = `if redis.call('get', KEYS[1]) == ARGV[1] then return 0 end
		return redis.call('set', KEYS[1], ARGV[1])`
)

// transactionRows returns the rows that compare the transactions of the baseline with those of the new build.
func transactionRows() []sideRow {
	const callers = 64
	baseline := setup{product: baselineBuild, clusters: 1, nodes: 3, isForTransactions: true}
	current := baseline
	current.product = newBuild
	row := func(name, requests string, c clients, m mix) sideRow {
		return sideRow{name: "txn-" + name, title: c.String() + "; " + requests, sides: [2]setup{baseline, current}, clients: c, mix: m}
	}
	redisRow := func(name string, m mix, keys, connections, depth int) sideRow {
		command := map[mix]string{onlyReads: "MGET", onlyWrites: "MSET"}[m]
		return row(name, fmt.Sprintf("%s of %d keys", command, keys), clients{kind: plainClient, count: connections, depth: depth, keysEach: keys}, m)
	}
	goRow := func(name, requests, workload string, count, callersEach int) sideRow {
		return row(name, requests, clients{kind: transactorClient, count: count, callersEach: callersEach, workload: workload}, onlyWrites)
	}
	scriptRow := func(name, requests, script string, m mix) sideRow {
		return row(name, requests, clients{kind: plainClient, count: callers, depth: 1, script: script}, m)
	}
	return []sideRow{
		scriptRow("eval-loop", "EVAL with a GET and a loop over its bytes", checksumScript, onlyReads),
		scriptRow("eval-set", "EVAL with a GET and a SET", replaceScript, onlyWrites),
		redisRow("mget10", onlyReads, 10, callers, 1),
		redisRow("mget100", onlyReads, 100, callers, 1),
		redisRow("mget10-lone", onlyReads, 10, 1, 1),
		goRow("update-lone", "transfers with Update", "uniform", 1, 1),
		goRow("update-uniform", "transfers with Update", "uniform", 1, callers),
		goRow("update-skewed", "skewed transfers with Update", "skewed", 1, callers),
		goRow("update-skewed8", "skewed transfers with Update", "skewed", 8, callers/8),
		goRow("shared-keys", "Txn on two shared keys", "shared", 1, callers),
		row("watch", "transfers with WATCH, MGET and MULTI", clients{kind: plainClient, count: callers, depth: 1, makesTransfers: true}, onlyWrites),
		redisRow("mset2", onlyWrites, 2, callers, 1),
		redisRow("mset10-lone", onlyWrites, 10, 1, 1),
		redisRow("mset16", onlyWrites, 16, callers, 1),
		row("mset16-common", "MSET of 16 keys, of which all share four", clients{kind: plainClient, count: callers, depth: 1, keysEach: 16, commonKeys: 4}, onlyWrites),
		redisRow("mset10-pipelines", onlyWrites, 10, callers, pipelineDepth),
	}
}

// scaleRows returns the rows that compare four clusters of 3 nodes with one of 12.
func scaleRows() []sideRow {
	var rows []sideRow
	add := func(name, title string, s setup, c clients) {
		small, large := s, s
		small.clusters, small.nodes = 4, 3
		large.clusters, large.nodes = 1, 12
		for _, m := range []mix{onlyReads, onlyWrites} {
			rows = append(rows, newRow("scale-"+name, title, [2]setup{small, large}, c, m))
		}
	}
	xxhash, slots, redis := setup{product: newBuild}, setup{product: newBuild, hasSlots: true}, setup{product: redisCluster}
	add("go1024", "xxhash", xxhash, largeGoClients)
	add("go128", "xxhash", xxhash, smallGoClients)
	add("pipelines", "xxhash", xxhash, plainPipelines)
	add("xxhash-cluster", "xxhash", xxhash, clusterCallers)
	add("xxhash-cluster-pipelines", "xxhash", xxhash, clusterPipelines)
	add("slots-cluster", "slots", slots, clusterCallers)
	add("slots-cluster-pipelines", "slots", slots, clusterPipelines)
	add("redis-cluster", "Redis Cluster", redis, clusterCallers)
	add("redis-cluster-pipelines", "Redis Cluster", redis, clusterPipelines)
	return rows
}

// newRow returns a row whose name and title also say what the clients send.
func newRow(name, title string, sides [2]setup, c clients, m mix) sideRow {
	suffix, requests := "mixed", fmt.Sprintf("%d %% writes", m)
	switch m {
	case onlyReads:
		suffix, requests = "get", "reads"
	case onlyWrites:
		suffix, requests = "set", "writes"
	}
	return sideRow{name: name + "-" + suffix, title: strings.Join([]string{title, c.String(), requests}, "; "), sides: sides, clients: c, mix: m}
}

// inRunOrder puts the rows with the same clusters next to each other. Among those, reads come first, so that they do not
// pay for the compactions that follow writes.
func inRunOrder(rows []sideRow) []sideRow {
	firstUse := func(r sideRow) int {
		return slices.IndexFunc(rows, func(other sideRow) bool { return other.sides == r.sides })
	}
	return slices.SortedStableFunc(slices.Values(rows), func(a, b sideRow) int {
		return cmp.Or(cmp.Compare(firstUse(a), firstUse(b)), cmp.Compare(a.mix, b.mix))
	})
}
