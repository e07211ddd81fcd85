package main

import (
	"context"
	"debug/buildinfo"
	"os"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// ourSystem is the system that all others are compared with.
const ourSystem = "flotilla"

// peer is a system that can be measured.
type peer struct {
	name  string
	kinds []kind
	start starter
	// usesEarlierBinary is true if the peer uses the earlier Flotilla binary that the flag -before names.
	usesEarlierBinary bool
	// requiredProgram names a program that must be installed.
	requiredProgram string
	// caveats says briefly where the peer's guarantees are weaker than those of the
	// others.
	caveats map[kind]string
	// note describes the peer's setup.
	note string
}

// starter starts a system and fills in s. After an error, s still holds everything
// that must be stopped.
type starter func(ctx context.Context, o options, dir string, s *system) error

// allKinds lists the kinds that Flotilla's Go client and Redis port are measured with. That is every kind but list.
var allKinds = []kind{put, get, respSet, respGet, respOther}

var peers = []peer{
	{name: "etcd", kinds: []kind{put, get, list}, start: startEtcd,
		note: "3 members, client at the leader"},
	{name: "virtual-etcd", kinds: []kind{put, get, list}, start: startVirtualEtcd,
		note: "3 Flotilla nodes with one virtual etcd, etcd's client at its leader"},
	{name: "hashicorp-raft", kinds: []kind{put}, start: startHashicorp,
		note: "3 nodes with raft-boltdb, defaults and BatchApplyCh, a map in memory; client at the leader over plain TCP, writes only"},
	{name: "nats-sync", kinds: []kind{put, get}, start: startNATS(true /* syncAlways */), caveats: map[kind]string{get: "leader only"},
		note: "3 servers, a JetStream KV bucket of 3 replicas, sync_interval always; the leader answers reads and asks no majority"},
	{name: "nats-default", kinds: []kind{put, get}, start: startNATS(false /* syncAlways */),
		caveats: map[kind]string{put: "not durable", get: "leader only"},
		note:    "as nats-sync, but with the default sync_interval: fsynced every two minutes, not before a write is acknowledged"},
	{name: "redis", kinds: []kind{respSet, respGet, respOther}, start: startRedis(0 /* replicas */), requiredProgram: "redis-server",
		caveats: map[kind]string{respSet: "one node", respGet: "one node", respOther: "one node"},
		note:    "1 server, appendfsync always, not replicated"},
	{name: "redis-replicas", kinds: []kind{respSet}, start: startRedis(2 /* replicas */), requiredProgram: "redis-server",
		caveats: map[kind]string{respSet: "asynchronous"},
		note:    "1 master and 2 replicas, all with appendfsync always; the master does not wait for the replicas"},
	{name: "bare", kinds: []kind{put, get}, start: startBare, caveats: map[kind]string{put: "no database", get: "no database"},
		note: "3 processes with gRPC streams, a log that is synced and a map, and nothing that makes them a database: what the machine allows"},
	{name: ourSystem, kinds: allKinds, start: startFlotilla,
		note: "3 nodes, balancing off, otherwise defaults (which raise GOMAXPROCS by 2 unless the environment sets it)"},
	{name: "flotilla-used", kinds: allKinds, start: startUsed, requiredProgram: benchmarkProgram,
		note: "the same with ten times the keys, receipts, large hashes, expiries and a watcher, after a restart"},
	{name: "before", kinds: allKinds, start: withEarlierBinary(startFlotilla), usesEarlierBinary: true, note: "as flotilla, with -before"},
	{name: "before-used", kinds: allKinds, start: withEarlierBinary(startUsed), usesEarlierBinary: true, requiredProgram: benchmarkProgram,
		note: "as flotilla-used, with -before"},
}

// supported returns the workloads that the peer supports.
func (p peer) supported(all []workload) []workload {
	var supported []workload
	for _, w := range all {
		if slices.Contains(p.kinds, w.kind) {
			supported = append(supported, w)
		}
	}
	return supported
}

// system is a running peer. Operations that the peer does not support are nil or
// empty.
type system struct {
	version string
	// harness owns the system's processes and ports.
	harness cluster.Standalone
	servers servers
	put     func(ctx context.Context, key string, value []byte) error
	// get is linearizable, unless the peer has a caveat for it. A missing key is not an error.
	get  func(ctx context.Context, key string) error
	list func(ctx context.Context, from, to string) error
	// resp is the host and port of one node's Redis listener.
	resp string
	// close closes the client.
	close func()
}

func (s *system) stop() {
	if s.close != nil {
		s.close()
	}
	s.harness.Close()
}

// moduleVersion returns the version of a module that was built into a program.
func moduleVersion(program, module string) string {
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		return "unknown"
	}
	for _, m := range append(info.Deps, &info.Main) {
		if m.Path == module {
			return m.Version
		}
	}
	return "unknown"
}

// ownVersion returns the version of a module that was built into this program.
func ownVersion(module string) string {
	self, err := os.Executable()
	if err != nil {
		return "unknown"
	}
	return moduleVersion(self, module)
}
