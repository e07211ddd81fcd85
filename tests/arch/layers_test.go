package arch

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A part is a set of packages: patterns, separated by spaces. "a/..." stands for a and everything below it.
type part string

// layers lists the parts of this module, from the lowest layer to the highest. A package may import its own part and
// all lower layers, but no other part of its own layer. It belongs to the part with the longest pattern that fits.
var layers = [][]part{
	{`api/... internal/base/... internal/protocol/... internal/flow/... internal/network/... internal/storage/...
		raft raft/internal/... shardctrler/shardmap`},
	{"raft/logstore", "raft/statestore/...", "raft/transport", "raft/peer", "gossip", "internal/keys/..."},
	{"raft/multiraft/...", "internal/storage/datadir", "internal/routing/...", "internal/redis/...", "internal/partitions/plan"},
	{"raft/rsm", "client", "internal/etcd/store"},
	// shardkv and shardctrler share only the shard map.
	{"shardkv/...", "shardctrler/...", "internal/redis/resp/...", "internal/etcd/...", "client/partition internal/partitions/..."},
	{"internal/ops/... internal/backup/...", "examples/..."},
	{"node/internal/..."},
	// These packages assemble the others, or only serve tests.
	{`node/... cmd/... tests/... internal/testkit/...
		raft/internal/rafttest internal/storage/disk/disktest internal/redis/redistest internal/redis/resp/internal/parsertest`},
}

// bans lists the imports that the layers would allow, but that we do not want.
var bans = []struct {
	importers, imported part
	reason              string
}{
	{"raft/... gossip", "internal/keys/... internal/routing/... internal/redis/... shardctrler/... client/...", "the Raft library is usable without the key-value store"},
	{"raft/multiraft/...", "gossip", "its caller tells it which nodes are alive"},
	{"shardkv/... shardctrler/...", "client/... internal/routing/... gossip raft/transport raft/logstore raft/rsm", "a group's state machine gets its log and its connections from the node"},
	{"shardctrler/internal/topology", "shardctrler/internal/planner", "what an entry stores is frozen, and the planner is free to change"},
	{"internal/redis/resp/...", "client/... internal/routing/...", "the Redis port reaches the cluster only through its backend"},
	{
		"internal/redis/... internal/etcd/... internal/partitions/... internal/ops/... internal/backup/...",
		"raft/logstore raft/statestore/... raft/multiraft/... raft/transport raft/rsm gossip",
		"ports and tools use the cluster through its calls, not through a node's stores",
	},
	{
		"internal/ops/history", "internal/keys/... internal/redis/... internal/etcd/... internal/ops/... shardkv/... shardctrler/... internal/routing/...",
		"the tests of upgrades compile it against the client of each release",
	},
	{"examples/...", "internal/...", "users must be able to copy an example"},
	{"cmd/flotilla/internal/goal", "cmd/...", "the package cli imports it, and every family of commands imports that"},
}

// pureImports lists all packages of this module that a pure package may import. A new import could bring in a clock or
// I/O, or make a state machine differ between releases, so each needs a review.
var pureImports = map[string]part{
	"internal/partitions/plan": "",
	"shardctrler/shardmap":     "raft internal/base/hashslot internal/base/keyname internal/base/phrase",
	"shardctrler/internal/topology": `raft shardctrler/shardmap internal/keys/clears
		internal/base/bytesize internal/base/clustername internal/base/cost internal/base/keyevents internal/protocol/limits
		internal/base/nodename internal/base/storedtext internal/base/phrase internal/protocol`,
	"shardkv/internal/machine": `raft raft/statestore shardctrler/shardmap shardkv/internal/names
		internal/keys/largestring internal/keys/lockqueue internal/keys/ownership
		internal/protocol/frame internal/base/keyname internal/protocol/limits internal/base/storedtext internal/base/phrase
		internal/protocol`,
	"shardkv/internal/names": "internal/protocol/limits",
	"shardkv/internal/locks": "shardctrler/shardmap shardkv/internal/machine",
	"shardkv/internal/leader": `raft shardctrler/shardmap shardkv/internal/locks shardkv/internal/machine
		internal/base/assert internal/base/backoff internal/protocol/frame internal/base/keyname internal/protocol/limits
		internal/protocol`,
	"shardkv/internal/requests": `api/flotilla/v1 raft shardctrler/shardmap shardkv/internal/batches shardkv/internal/leader
		shardkv/internal/machine shardkv/internal/owners shardkv/internal/wireform
		internal/keys/access internal/keys/catalog internal/keys/lockqueue internal/keys/ownership
		internal/protocol/frame internal/base/keyname internal/protocol/limits internal/base/phrase internal/protocol
		internal/protocol/refusals internal/protocol/wire`,
	"internal/routing": `api/flotilla/v1 raft shardctrler/shardmap internal/keys/catalog internal/routing/internal/bundle
		internal/base/backoff internal/protocol/frame internal/base/keyname internal/protocol/limits internal/protocol/localread
		internal/base/phrase internal/protocol internal/protocol/refusals internal/protocol/wire`,
	"internal/redis/resp/internal/pipeline": `api/flotilla/v1 raft shardctrler/shardmap internal/keys/reply
		internal/protocol/frame internal/base/keyname internal/protocol/limits internal/protocol/wire`,
	"internal/routing/internal/bundle": "raft",
	"raft/internal/detour":             "raft",
	"raft/multiraft/internal/repair":   "raft raft/statestore",
}

func TestImportsFollowTheLayers(t *testing.T) {
	eachFile(t, func(pkg, file string, imports []string) {
		if strings.HasSuffix(file, "_test.go") {
			return
		}
		if _, own := placeOf(pkg); own == "" {
			t.Errorf("%s is in no layer: add it to layers", pkg)
			return
		}
		for _, path := range imports {
			imported, isOwn := strings.CutPrefix(path, module)
			if !isOwn {
				continue
			}
			if reason := objection(pkg, imported); reason != "" {
				t.Errorf("%s imports %s: %s", file, imported, reason)
			}
		}
	})
}

func TestObjectionsToImports(t *testing.T) {
	for _, c := range []struct{ pkg, imported, want string }{
		{"internal/redis/resp", "internal/base/new", ""},
		{"node/internal/new", "internal/storage/datadir", ""},
		{"shardkv/internal/reads", "shardkv/internal/machine", ""},
		{"shardkv", "shardctrler/shardmap", ""},
		{"shardkv", "shardctrler", "same layer"},
		{"node/internal/clock", "node", "higher layer"},
		{"client", "internal/testkit/new", "higher layer"},
		{"examples/hello", "internal/base/tick", "copy an example"},
		{"shardctrler/internal/topology", "shardctrler/internal/planner", "frozen"},
		{"shardkv/internal/machine", "internal/base/tick", "is pure"},
		{"shardkv/internal/leader", "internal/base/tick", "is pure"},
		{"raft/multiraft", "raft/internal/rafttest", "higher layer"},
		{"internal/ops/history", "internal/ops/report", "each release"},
	} {
		got := objection(c.pkg, c.imported)
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s imports %s: the objection is %q, want %q", c.pkg, c.imported, got, c.want)
		}
	}
}

// objection says why pkg must not import another package of this module. It returns "" if it may.
func objection(pkg, imported string) string {
	layer, own := placeOf(pkg)
	importedLayer, other := placeOf(imported)
	switch {
	case importedLayer > layer:
		return "that is in a higher layer"
	case importedLayer == layer && other != own:
		return "that is another part of the same layer"
	}
	for _, ban := range bans {
		if ban.importers.has(pkg) && ban.imported.has(imported) {
			return ban.reason
		}
	}
	if allowed, isPure := pureImports[pkg]; isPure && !allowed.has(imported) {
		return fmt.Sprintf("%s is pure, and may import only %v of our packages", pkg, strings.Fields(string(allowed)))
	}
	return ""
}

// placeOf returns the layer and the part of a package. The part is empty if the package is in no layer.
func placeOf(pkg string) (layer int, own part) {
	longest := 0
	for i, parts := range layers {
		for _, p := range parts {
			for _, pattern := range strings.Fields(string(p)) {
				if length := len(strings.TrimSuffix(pattern, "...")); fits(pattern, pkg) && length > longest {
					layer, own, longest = i, p, length
				}
			}
		}
	}
	return layer, own
}

func (p part) has(pkg string) bool {
	return slices.ContainsFunc(strings.Fields(string(p)), func(pattern string) bool { return fits(pattern, pkg) })
}

func fits(pattern, pkg string) bool {
	if folder, isTree := strings.CutSuffix(pattern, "..."); isTree {
		return strings.HasPrefix(pkg+"/", folder)
	}
	return pattern == pkg
}
