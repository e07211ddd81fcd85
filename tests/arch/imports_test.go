package arch

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/flotilla-kv/flotilla/"

// arrows says which of our own packages each package may import, itself and
// its subpackages aside. A package that is not named here is refused: a new
// one is placed first.
var arrows = map[string][]string{
	"examples/jobs":                {},
	"api/flotilla/v1":              {},
	"internal/keys/access":         {"internal/base/keyname", "internal/base/limits", "internal/keys/catalog", "internal/redis/commands", "internal/keys/glob", "shardctrler/shardmap"},
	"internal/base/assert":         {},
	"internal/etcd/store":          {"internal/base/protocol", "internal/redis/commands", "internal/keys/keyspace", "internal/keys/reply"},
	"internal/etcd/virtual":        {"api/flotilla/v1", "client", "internal/etcd/store", "internal/keys/reply", "internal/base/tick", "raft"},
	"internal/etcd/snapshot":       {"internal/etcd/store", "internal/etcd/virtual"},
	"internal/etcd/door":           {"client", "internal/keys/access", "internal/etcd/snapshot", "internal/etcd/store", "internal/etcd/virtual", "internal/keys/catalog", "internal/base/tick", "raft", "shardctrler/shardmap"},
	"node/internal/guard":          {"api/flotilla/v1", "internal/keys/access", "internal/base/limits", "internal/base/wire", "raft", "shardctrler/shardmap"},
	"internal/keys/catalog":        {"internal/redis/commands"},
	"internal/ops/backup":          {"api/flotilla/v1", "internal/ops/backup/repository", "internal/base/keyname", "internal/base/protocol", "raft", "shardctrler/shardmap", "shardkv/rebuild", "internal/base/tick"},
	"internal/ops/console":         {"api/flotilla/v1", "internal/base/keyname", "internal/ops/report", "shardctrler/shardmap", "internal/base/tick"},
	"internal/base/disk":           {"internal/base/protocol"},
	"internal/base/disk/disktest":  {},
	"internal/ops/history":         {"client", "internal/base/tick"},
	"internal/base/hosts":          {},
	"internal/base/keyname":        {},
	"internal/keys/largestring":    {"internal/base/limits"},
	"internal/base/limits":         {"internal/base/protocol"},
	"internal/keys/mapcodec":       {"shardctrler/shardmap", "raft", "api/flotilla/v1"},
	"internal/keys/glob":           {},
	"internal/keys/reply":          {},
	"internal/keys/keyspace":       {"internal/base/limits", "internal/base/keyname", "internal/keys/largestring"},
	"internal/redis/rdb":           {"internal/keys/keyspace", "internal/keys/reply"},
	"internal/redis/commands":      {"internal/base/limits", "internal/base/protocol", "internal/base/keyname", "internal/keys/glob", "internal/keys/keyspace", "internal/redis/rdb", "internal/keys/reply"},
	"internal/redis/script":        {"internal/redis/commands", "internal/keys/keyspace", "internal/keys/reply"},
	"internal/redis/redistest":     {"internal/keys/reply"},
	"internal/ops/report":          {"api/flotilla/v1", "raft", "shardctrler"},
	"internal/base/requests":       {"api/flotilla/v1"},
	"internal/base/textfile":       {},
	"internal/base/textfile/saved": {},
	"internal/base/tick":           {},
	"internal/base/wire":           {"api/flotilla/v1"},
	"internal/base/protocol":       {},
	"internal/redis/pubsub":        {"api/flotilla/v1", "internal/keys/glob", "internal/keys/keyspace", "raft", "shardctrler/shardmap", "internal/base/tick"},
	"node/internal/relay":          {"api/flotilla/v1", "raft", "shardctrler/shardmap"},
	"internal/base/tlsfiles":       {"internal/base/textfile"},
	"internal/base/version":        {},
	"raft":                         {},
	"raft/rafttest":                {"raft", "internal/base/assert"},
	"raft/peer":                    {"raft"},
	"raft/logstore":                {"raft", "internal/base/disk", "internal/base/assert"},
	"raft/statestore":              {"raft", "internal/base/disk", "internal/base/assert", "internal/base/limits"},
	"raft/transport":               {"internal/base/limits", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/protocol", "internal/base/tick", "internal/base/wire"},
	"raft/multiraft":               {"internal/base/limits", "raft", "raft/logstore", "raft/statestore", "raft/transport", "internal/base/assert"},
	"shardctrler/shardmap":         {"internal/base/keyname", "raft"},
	"shardctrler":                  {"internal/keys/access", "internal/base/limits", "shardctrler/shardmap", "raft/multiraft", "raft/statestore", "raft", "api/flotilla/v1", "internal/base/assert", "internal/keys/mapcodec", "internal/base/protocol", "shardctrler/internal/topology"},
	"shardkv":                      {"internal/keys/access", "internal/keys/catalog", "internal/base/limits", "internal/base/keyname", "internal/redis/commands", "internal/keys/keyspace", "internal/keys/reply", "internal/redis/script", "shardkv/internal/batches", "shardkv/internal/locks", "shardkv/internal/machine", "shardkv/internal/moves", "shardkv/internal/requests", "shardkv/internal/watches", "shardkv/internal/wireform", "shardctrler/shardmap", "raft/multiraft", "raft/statestore", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/tick", "internal/base/protocol"},
	"client":                       {"internal/base/limits", "internal/keys/largestring", "client/routing", "internal/base/keyname", "shardctrler/shardmap", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/hosts", "internal/keys/mapcodec", "internal/redis/commands", "internal/keys/reply", "internal/base/wire", "internal/base/protocol", "internal/base/tick"},
	"client/routing":               {"internal/base/limits", "internal/base/keyname", "shardctrler/shardmap", "raft", "api/flotilla/v1", "internal/base/assert", "internal/base/protocol", "internal/base/wire"},
	"gossip":                       {"raft", "internal/base/assert", "internal/base/hosts", "internal/base/limits"},
	"resp":                         {"internal/keys/access", "internal/keys/catalog", "internal/base/limits", "internal/base/keyname", "shardctrler/shardmap", "api/flotilla/v1", "raft", "internal/base/assert", "internal/redis/pubsub", "internal/redis/commands", "internal/keys/glob", "internal/keys/reply", "internal/redis/script", "internal/base/requests", "internal/base/protocol", "resp/internal/parser", "internal/base/tick", "internal/base/wire"},

	"internal/ops/backup/repository": {"internal/base/disk", "internal/base/textfile", "internal/base/tick"},
	"shardkv/rebuild":                {"internal/base/keyname", "raft", "raft/multiraft", "raft/statestore", "shardctrler/shardmap", "shardkv", "shardkv/internal/machine"},
	"shardkv/internal/batches":       {"internal/keys/access", "internal/etcd/store", "api/flotilla/v1", "internal/base/keyname", "internal/base/limits", "internal/base/protocol", "internal/redis/commands", "internal/keys/keyspace", "internal/keys/reply", "internal/redis/script", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/locks":         {"shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/requests":      {"internal/keys/access", "internal/etcd/store", "internal/keys/catalog", "api/flotilla/v1", "internal/base/keyname", "internal/base/limits", "internal/base/protocol", "internal/redis/commands", "internal/base/wire", "shardctrler/shardmap", "shardkv/internal/batches", "shardkv/internal/machine", "shardkv/internal/wireform"},
	"shardkv/internal/machine":       {"internal/base/limits", "internal/base/keyname", "internal/keys/largestring", "shardctrler/shardmap", "raft/statestore", "raft", "internal/base/protocol"},
	"shardkv/internal/moves":         {"api/flotilla/v1", "internal/base/protocol", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine", "shardkv/internal/wireform"},
	"shardkv/internal/watches":       {"api/flotilla/v1", "internal/base/limits", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/wireform":      {"api/flotilla/v1", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardctrler/internal/topology":  {"shardctrler/shardmap", "raft", "internal/base/protocol", "internal/base/limits"},
	"resp/internal/parser":           {"internal/base/limits", "internal/redis/commands"},
	"resp/internal/parsertest":       {},
}

// everything may be imported by those who wire it.
var wires = []string{"node", "cmd/", "tests/", "internal/testkit/"}

func TestArrowsPointAtTheCore(t *testing.T) {
	eachFile(t, func(pkg, file string, imports []string) {
		if strings.HasSuffix(file, "_test.go") || isWiring(pkg) {
			return
		}
		allowed, placed := arrows[pkg]
		if !placed {
			t.Errorf("%s is a package with no place in the house: name it in this test's table with what it may import", pkg)
			return
		}
		for _, path := range imports {
			own, isOwn := strings.CutPrefix(path, module)
			if !isOwn || own == pkg || slices.Contains(allowed, own) {
				continue
			}
			t.Errorf("%s imports %s: %s may import only %v of our packages", file, own, pkg, allowed)
		}
	})
}

func TestTheCoreIsPure(t *testing.T) {
	forbidden := []string{"sync", "time", "net", "os", "context", "io", "math/rand", "math/rand/v2", "log", "log/slog"}
	eachFile(t, func(pkg, file string, imports []string) {
		if pkg != "raft" || strings.HasSuffix(file, "_test.go") {
			return
		}
		for _, path := range imports {
			if strings.Contains(path, ".") {
				t.Errorf("%s imports %s: the core imports only the standard library", file, path)
			}
			if slices.Contains(forbidden, path) || strings.HasPrefix(path, "net/") || strings.HasPrefix(path, "sync/") {
				t.Errorf("%s imports %s: the core has no clock, lock, I/O or random source of its own", file, path)
			}
		}
	})
}

// TestThePeerStandsAlone: who wants one Raft peer gets nothing else with it.
func TestThePeerStandsAlone(t *testing.T) {
	seen := 0
	eachFile(t, func(pkg, file string, imports []string) {
		if pkg != "raft/peer" || strings.HasSuffix(file, "_test.go") {
			return
		}
		seen++
		for _, path := range imports {
			if strings.Contains(path, ".") && path != module+"raft" {
				t.Errorf("%s imports %s: raft/peer imports raft and the standard library only", file, path)
			}
		}
	})
	if seen == 0 {
		t.Fatal("raft/peer has no files: the test looks at nothing")
	}
}

// TestTheClientPullsInNoServer follows the imports of client through our
// packages and looks at what they bring.
func TestTheClientPullsInNoServer(t *testing.T) {
	graph := make(map[string][]string)
	eachFile(t, func(pkg, file string, imports []string) {
		if !strings.HasSuffix(file, "_test.go") {
			graph[pkg] = append(graph[pkg], imports...)
		}
	})
	server := []string{"github.com/cockroachdb/pebble", "github.com/hashicorp/memberlist", "github.com/prometheus/", "github.com/spf13/cobra", "github.com/yuin/gopher-lua"}
	seen := make(map[string]bool)
	var visit func(pkg string, path []string)
	visit = func(pkg string, path []string) {
		if seen[pkg] {
			return
		}
		seen[pkg] = true
		for _, next := range graph[pkg] {
			for _, prefix := range server {
				if strings.HasPrefix(next, prefix) {
					t.Errorf("client pulls in %s through %s", next, strings.Join(append(path, pkg), " -> "))
				}
			}
			if own, isOwn := strings.CutPrefix(next, module); isOwn {
				visit(own, append(path, pkg))
			}
		}
	}
	visit("client", nil)
	if len(seen) < 3 {
		t.Fatalf("followed only %v: the test does not see the imports", seen)
	}
}

func isWiring(pkg string) bool {
	return slices.ContainsFunc(wires, func(w string) bool { return strings.HasPrefix(pkg+"/", strings.TrimSuffix(w, "/")+"/") })
}

// eachFile calls visit for every Go file of the module with its package's
// folder and its imports.
func eachFile(t *testing.T, visit func(pkg, file string, imports []string)) {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return skipFolder(root, path, entry.Name())
		}
		if !strings.HasSuffix(path, ".go") {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		var imports []string
		for _, spec := range file.Imports {
			name, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				return err
			}
			imports = append(imports, name)
		}
		relative, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		visit(filepath.ToSlash(filepath.Dir(relative)), filepath.ToSlash(relative), imports)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// skipFolder leaves out what is not this module's code.
func skipFolder(root, path, name string) error {
	if path == root {
		return nil
	}
	if strings.HasPrefix(name, ".") || name == "testdata" {
		return filepath.SkipDir
	}
	if _, err := os.Stat(filepath.Join(path, "go.mod")); err == nil {
		return filepath.SkipDir
	}
	return nil
}
