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

// TestOnlyOneShardkvFileImportsRedisAndEtcd checks that languages.go is the only file of shardkv that imports the Redis
// and etcd implementations, apart from one type in options.go. To the rest of shardkv, a program (the Redis or etcd
// commands that run together) is just a function on keys.
func TestOnlyOneShardkvFileImportsRedisAndEtcd(t *testing.T) {
	allowedFiles := []string{"shardkv/internal/batches/languages.go", "shardkv/options.go"} // options.go has the released field Options.Scripts
	eachFile(t, func(pkg, file string, imports []string) {
		isAllowed := slices.ContainsFunc(allowedFiles, func(name string) bool { return strings.HasSuffix(file, name) })
		inShardkv := pkg == "shardkv" || strings.HasPrefix(pkg, "shardkv/internal/")
		if !inShardkv || strings.HasSuffix(file, "_test.go") || isAllowed {
			return
		}
		for _, path := range imports {
			if strings.HasPrefix(path, module+"internal/redis/") || strings.HasPrefix(path, module+"internal/etcd/") {
				t.Errorf("%s imports %s: put what it needs into %s", file, path, allowedFiles[0])
			}
		}
	})
}

// TestANodeDefinesItsMetricsInOnePackage checks that no other part of a node imports Prometheus.
func TestANodeDefinesItsMetricsInOnePackage(t *testing.T) {
	const home = "node/internal/metrics"
	eachFile(t, func(pkg, file string, imports []string) {
		if !strings.HasPrefix(file, "node/") || pkg == home || strings.HasSuffix(file, "_test.go") {
			return
		}
		for _, path := range imports {
			if strings.HasPrefix(path, "github.com/prometheus/") {
				t.Errorf("%s imports %s: define the metric in %s", file, path, home)
			}
		}
	})
}

// TestTheCoreIsPure checks that package raft imports only the standard library, and from it no clock, lock, I/O or
// source of random numbers.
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

// TestThePeerStandsAlone checks that raft/peer imports only raft and the standard library.
func TestThePeerStandsAlone(t *testing.T) {
	fileCount := 0
	eachFile(t, func(pkg, file string, imports []string) {
		if pkg != "raft/peer" || strings.HasSuffix(file, "_test.go") {
			return
		}
		fileCount++
		for _, path := range imports {
			if strings.Contains(path, ".") && path != module+"raft" {
				t.Errorf("%s imports %s: raft/peer imports raft and the standard library only", file, path)
			}
		}
	})
	if fileCount == 0 {
		t.Fatal("raft/peer has no files: nothing was checked")
	}
}

// TestTheClientPullsInNoServer checks the transitive imports of the packages client and shardctrler. Both may know about
// Redis commands only through the catalog. The client must not import the server's packages either.
func TestTheClientPullsInNoServer(t *testing.T) {
	redis := []string{module + "internal/redis/", module + "internal/keys/keyspace", "github.com/yuin/gopher-lua"}
	server := []string{
		module + "raft/multiraft", module + "raft/logstore", module + "raft/statestore", module + "raft/transport", module + "shardkv",
		"github.com/cockroachdb/pebble", "github.com/hashicorp/memberlist", "github.com/prometheus/", "github.com/spf13/cobra",
	}
	graph := importGraph(t)
	for pkg, forbidden := range map[string][]string{"client": slices.Concat(redis, server), "shardctrler": redis} {
		chains := transitiveImports(graph, pkg)
		if chains[module+"internal/keys/catalog"] == "" {
			t.Errorf("%s does not reach the catalog: the test does not see the imports", pkg)
		}
		for path, chain := range chains {
			if slices.ContainsFunc(forbidden, func(prefix string) bool { return strings.HasPrefix(path, prefix) }) {
				t.Errorf("%s pulls in %s through %s", pkg, path, chain)
			}
		}
	}
}

// folders lists the directories of internal/, from the lowest layer to the highest.
var folders = []string{
	"base", "protocol", "flow", "network", "storage", "keys", "routing", "partitions", "redis", "etcd", "ops", "backup", "testkit",
}

// TestFoldersImportOnlyThoseBelow checks that each layer of internal/ imports only lower layers, even through packages
// outside internal/.
func TestFoldersImportOnlyThoseBelow(t *testing.T) {
	layerOf := func(path string) (int, bool) {
		rest, isInternal := strings.CutPrefix(path, module+"internal/")
		folder, _, _ := strings.Cut(rest, "/")
		return slices.Index(folders, folder), isInternal
	}
	graph := importGraph(t)
	for pkg := range graph {
		layer, isInternal := layerOf(module + pkg)
		if !isInternal {
			continue
		}
		if layer < 0 {
			t.Errorf("%s is in none of the folders %v", pkg, folders)
			continue
		}
		for path, chain := range transitiveImports(graph, pkg) {
			if importedLayer, isInternal := layerOf(path); isInternal && importedLayer > layer {
				t.Errorf("%s pulls in %s through %s: internal/%s may import only the folders %v", pkg, path, chain, folders[layer], folders[:layer+1])
			}
		}
	}
}

// importGraph returns the imports of each of our packages, without those of its tests.
func importGraph(t *testing.T) map[string][]string {
	t.Helper()
	graph := make(map[string][]string)
	eachFile(t, func(pkg, file string, imports []string) {
		if !strings.HasSuffix(file, "_test.go") {
			graph[pkg] = append(graph[pkg], imports...)
		}
	})
	return graph
}

// transitiveImports returns the transitive imports of a package, following only this module's packages. It maps each
// import path to a chain of packages that leads to it.
func transitiveImports(graph map[string][]string, pkg string) map[string]string {
	chains := make(map[string]string)
	var visit func(pkg, chain string)
	visit = func(pkg, chain string) {
		for _, path := range graph[pkg] {
			if chains[path] != "" {
				continue
			}
			chains[path] = chain
			if ownPkg, isOwn := strings.CutPrefix(path, module); isOwn {
				visit(ownPkg, chain+" -> "+ownPkg)
			}
		}
	}
	visit(pkg, pkg)
	return chains
}

// eachFile calls the function visit for every Go file of the module. It passes the folder of the file's package, the
// file's path and its imports.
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

// skipFolder skips directories that do not hold this module's code.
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
