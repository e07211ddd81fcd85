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
	"examples/jobs":            {},
	"api/flotilla/v1":          {},
	"internal/access":          {"internal/keyname", "internal/limits", "internal/redis/catalog", "internal/redis/commands", "internal/redis/glob", "shardctrler/shardmap"},
	"internal/assert":          {},
	"internal/etcd/store":      {"internal/protocol", "internal/redis/commands", "internal/redis/keyspace", "internal/redis/reply"},
	"internal/etcd/virtual":    {"api/flotilla/v1", "client", "internal/etcd/store", "internal/redis/reply", "internal/tick", "raft"},
	"internal/etcd/snapshot":   {"internal/etcd/store", "internal/etcd/virtual"},
	"internal/etcd/door":       {"client", "internal/access", "internal/etcd/snapshot", "internal/etcd/store", "internal/etcd/virtual", "internal/redis/catalog", "internal/tick", "raft", "shardctrler/shardmap"},
	"internal/guard":           {"api/flotilla/v1", "internal/access", "internal/limits", "internal/wire", "raft", "shardctrler/shardmap"},
	"internal/redis/catalog":   {"internal/redis/commands"},
	"internal/backup":          {"api/flotilla/v1", "internal/backup/repository", "internal/keyname", "internal/protocol", "raft", "shardctrler/shardmap", "shardkv/rebuild", "internal/tick"},
	"internal/bubble":          {},
	"internal/chaos":           {},
	"internal/console":         {"api/flotilla/v1", "internal/keyname", "internal/report", "shardctrler/shardmap", "internal/tick"},
	"internal/cycles":          {},
	"internal/disk":            {"internal/protocol"},
	"internal/disk/disktest":   {},
	"internal/history":         {"client", "internal/tick"},
	"internal/hosts":           {},
	"internal/keyname":         {},
	"internal/largestring":     {"internal/limits"},
	"internal/limits":          {"internal/protocol"},
	"internal/mapcodec":        {"shardctrler/shardmap", "raft", "api/flotilla/v1"},
	"internal/redis/glob":      {},
	"internal/redis/reply":     {},
	"internal/redis/keyspace":  {"internal/limits", "internal/keyname", "internal/largestring"},
	"internal/redis/rdb":       {"internal/redis/keyspace", "internal/redis/reply"},
	"internal/redis/commands":  {"internal/limits", "internal/protocol", "internal/keyname", "internal/redis/glob", "internal/redis/keyspace", "internal/redis/rdb", "internal/redis/reply"},
	"internal/redis/script":    {"internal/redis/commands", "internal/redis/keyspace", "internal/redis/reply"},
	"internal/redis/redistest": {"internal/redis/reply"},
	"internal/report":          {"api/flotilla/v1", "raft", "shardctrler"},
	"internal/requests":        {"api/flotilla/v1"},
	"internal/textfile":        {},
	"internal/textfile/saved":  {},
	"internal/tick":            {},
	"internal/wire":            {"api/flotilla/v1"},
	"internal/protocol":        {},
	"internal/protogen":        {},
	"internal/pubsub":          {"api/flotilla/v1", "internal/redis/glob", "internal/redis/keyspace", "raft", "shardctrler/shardmap", "internal/tick"},
	"internal/relay":           {"api/flotilla/v1", "raft", "shardctrler/shardmap"},
	"internal/tlsfiles":        {"internal/textfile"},
	"internal/porttest":        {},
	"internal/tlstest":         {},
	"internal/version":         {},
	"raft":                     {},
	"raft/rafttest":            {"raft", "internal/assert"},
	"raft/peer":                {"raft"},
	"raft/logstore":            {"raft", "internal/disk", "internal/assert"},
	"raft/statestore":          {"raft", "internal/disk", "internal/assert", "internal/limits"},
	"raft/transport":           {"internal/limits", "raft", "api/flotilla/v1", "internal/assert", "internal/protocol", "internal/tick", "internal/wire"},
	"raft/multiraft":           {"internal/limits", "raft", "raft/logstore", "raft/statestore", "raft/transport", "internal/assert"},
	"shardctrler/shardmap":     {"internal/keyname", "raft"},
	"shardctrler":              {"internal/access", "internal/limits", "shardctrler/shardmap", "raft/multiraft", "raft/statestore", "raft", "api/flotilla/v1", "internal/assert", "internal/mapcodec", "internal/protocol", "shardctrler/internal/topology"},
	"shardkv":                  {"internal/access", "internal/redis/catalog", "internal/limits", "internal/keyname", "internal/redis/commands", "internal/redis/keyspace", "internal/redis/reply", "internal/redis/script", "shardkv/internal/batches", "shardkv/internal/locks", "shardkv/internal/machine", "shardkv/internal/moves", "shardkv/internal/requests", "shardkv/internal/watches", "shardkv/internal/wireform", "shardctrler/shardmap", "raft/multiraft", "raft/statestore", "raft", "api/flotilla/v1", "internal/assert", "internal/tick", "internal/protocol"},
	"client":                   {"internal/limits", "internal/largestring", "client/routing", "internal/keyname", "shardctrler/shardmap", "raft", "api/flotilla/v1", "internal/assert", "internal/hosts", "internal/mapcodec", "internal/redis/commands", "internal/redis/reply", "internal/wire", "internal/protocol", "internal/tick"},
	"client/routing":           {"internal/limits", "internal/keyname", "shardctrler/shardmap", "raft", "api/flotilla/v1", "internal/assert", "internal/protocol", "internal/wire"},
	"gossip":                   {"raft", "internal/assert", "internal/hosts", "internal/limits"},
	"resp":                     {"internal/access", "internal/redis/catalog", "internal/limits", "internal/keyname", "shardctrler/shardmap", "api/flotilla/v1", "raft", "internal/assert", "internal/pubsub", "internal/redis/commands", "internal/redis/glob", "internal/redis/reply", "internal/redis/script", "internal/requests", "internal/protocol", "resp/internal/parser", "internal/tick", "internal/wire"},

	"internal/backup/repository":    {"internal/disk", "internal/textfile", "internal/tick"},
	"shardkv/rebuild":               {"internal/keyname", "raft", "raft/multiraft", "raft/statestore", "shardctrler/shardmap", "shardkv", "shardkv/internal/machine"},
	"shardkv/internal/batches":      {"internal/access", "internal/etcd/store", "api/flotilla/v1", "internal/keyname", "internal/limits", "internal/protocol", "internal/redis/commands", "internal/redis/keyspace", "internal/redis/reply", "internal/redis/script", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/locks":        {"shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/requests":     {"internal/access", "internal/etcd/store", "internal/redis/catalog", "api/flotilla/v1", "internal/keyname", "internal/limits", "internal/protocol", "internal/redis/commands", "internal/wire", "shardctrler/shardmap", "shardkv/internal/batches", "shardkv/internal/machine", "shardkv/internal/wireform"},
	"shardkv/internal/machine":      {"internal/limits", "internal/keyname", "internal/largestring", "shardctrler/shardmap", "raft/statestore", "raft", "internal/protocol"},
	"shardkv/internal/moves":        {"api/flotilla/v1", "internal/protocol", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine", "shardkv/internal/wireform"},
	"shardkv/internal/watches":      {"api/flotilla/v1", "internal/limits", "raft", "raft/statestore", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardkv/internal/wireform":     {"api/flotilla/v1", "shardctrler/shardmap", "shardkv/internal/machine"},
	"shardctrler/internal/topology": {"shardctrler/shardmap", "raft", "internal/protocol", "internal/limits"},
	"resp/internal/parser":          {"internal/limits", "internal/redis/commands"},
	"resp/internal/parsertest":      {},
}

// everything may be imported by those who wire it.
var wires = []string{"node", "cmd/", "tests/"}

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
