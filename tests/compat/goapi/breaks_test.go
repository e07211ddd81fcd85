package goapi

import (
	"maps"
	"path"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// sample is a small release: the declarations of each package, by directory.
var sample = map[string]string{
	"kv": `import ("iter"; "MODULE/internal/files")
		const Max = 1
		var Default Options
		type Options struct { TLS files.Paths; Name string; cache *files.Cache }
		type State = files.State
		type Store interface { Get(key string) string }
		type Key struct { N int }
		func (Key) Next() Key
		func Open(Options) Store
		func Keys() iter.Seq[Key]
		type Queue[T any] struct { Items []T }
		func (*Queue[E]) Pop() E
		type Pair[T any] = struct { A, B T }`,
	"kv/peer": `type Peer struct { ID int }`,
	"internal/files": `type Paths struct { CA, Cert string }
		type State struct { Nodes []Node }
		type Node struct { Zone string }
		func (*Node) Up() bool
		type Cache struct { Size int }
		func Read(Paths)`,
}

// edit replaces text in a package of the sample. If old is empty, it adds a package. If old and new are both empty, it
// removes one.
type edit struct{ dir, old, new string }

// TestBreaksAreFound changes the sample in ways that break programs, and in ways that do not.
func TestBreaksAreFound(t *testing.T) {
	const files = "internal/files"
	moveFiles := []edit{{dir: files}, {"internal/base/files", "", sample[files]}, {"kv", "internal/files", "internal/base/files"}}
	movePeer := func(fields string) []edit {
		return []edit{{"internal/peers", "", "type Member struct { " + fields + " }"},
			{"kv/peer", sample["kv/peer"], `import "MODULE/internal/peers"; type Peer = peers.Member`}}
	}
	externalImporter := dependencies(t, releases.Root(t))
	for _, c := range []struct {
		name, exception string
		edits           []edit
		// want is a part of the expected message, or "" if there must be none.
		want string
	}{
		{name: "no change"},
		{name: "additions", edits: []edit{{"kv", "Name string", "Name, Zone string"}, {"kv", "const", "func (Key) Prev() Key; const"}, {"more", "", "type T int"}}},
		{name: "changes that no program can reach", edits: []edit{{files, "Size int", ""}, {files, "func Read(Paths)", ""}, {"kv", "cache", "held"}}},
		{name: "a type leaves an alias behind", edits: movePeer("ID int")},
		{name: "a type leaves an alias behind and loses a field", edits: movePeer(""), want: "kv/peer.Peer.ID: removed"},
		{name: "a package is removed", edits: []edit{{dir: "kv/peer"}}, want: "package kv/peer: removed"},
		{name: "a function is renamed", edits: []edit{{"kv", "Open", "Dial"}}, want: "kv.Open: removed"},
		{name: "a variable is removed", edits: []edit{{"kv", "var Default Options", ""}}, want: "kv.Default: removed"},
		{name: "an alias is removed", edits: []edit{{"kv", "type State = files.State", ""}}, want: "kv.State: removed"},
		{name: "a parameter is added", edits: []edit{{"kv", "Open(Options)", "Open(Options, int)"}}, want: "kv.Open: changed"},
		{name: "a constant changes", edits: []edit{{"kv", "Max = 1", "Max = 2"}}, want: "kv.Max: value changed"},
		{name: "a receiver becomes a pointer", edits: []edit{{"kv", "(Key) Next", "(*Key) Next"}}, want: "kv.Key.Next: removed"},
		{name: "a struct cannot be compared", edits: []edit{{"kv", "N int", "N int; parts []int"}}, want: "kv.Key: old is comparable"},
		{name: "an interface gets a method", edits: []edit{{"kv", "Get(", "Close(); Get("}}, want: "kv.Store.Close: added"},
		{name: "an interface gets a method, which is listed as an exception", edits: []edit{{"kv", "Get(", "Close(); Get("}}, exception: "kv.Store.Close: added"},
		{name: "an interface loses a method", edits: []edit{{"kv", "Get(key string) string", ""}}, want: "kv.Store.Get: removed"},
		{name: "a type argument changes", edits: []edit{{"kv", "Seq[Key]", "Seq[int]"}}, want: "kv.Keys: changed"},
		{name: "a generic method changes", edits: []edit{{"kv", "Pop() E", "Pop() *E"}}, want: "Pop: changed"},
		{name: "a constraint narrows", edits: []edit{{"kv", "Queue[T any]", "Queue[T comparable]"}}, want: "kv.Queue: changed"},
		{name: "an internal type behind a field", edits: []edit{{files, "CA, Cert", "CA"}}, want: "internal/files.Paths.Cert: removed"},
		{name: "an internal type behind an alias", edits: []edit{{files, "Zone string", "Zone int"}}, want: "internal/files.Node.Zone: changed"},
		{name: "a method of an internal type", edits: []edit{{files, "Up()", "Alive()"}}, want: "(*internal/files.Node).Up: removed"},
		{name: "an internal package moves", edits: moveFiles, want: "internal/files.Paths: removed, or moved"},
		{name: "an internal package moves and is listed", edits: moveFiles, exception: "internal/files -> internal/base/files"},
		{name: "an internal package moves and one of its types loses a field", edits: append(moveFiles, edit{"internal/base/files", "CA, Cert", "CA"}),
			exception: "internal/files -> internal/base/files", want: "Paths.Cert: removed"},
		{name: "an internal type is renamed and listed", edits: []edit{{files, "Node", "Member"}, {files, "Members", "Nodes"}},
			exception: "internal/files.Node -> internal/files.Member"},
		{name: "an exception for no break", exception: "kv.Open: removed", want: "kv.Open: removed"},
		{name: "a move of what no program reaches", exception: "internal/files.Cache -> internal/files.Store", want: "Cache"},
	} {
		t.Run(c.name, func(t *testing.T) {
			knownExceptions, err := parseExceptions("# a reason\n" + c.exception)
			if err != nil {
				t.Fatal(err)
			}
			released, err := load(t, editedSample(t), externalImporter)
			if err != nil {
				t.Fatal(err)
			}
			current, err := load(t, editedSample(t, c.edits...), externalImporter)
			if err != nil {
				t.Fatal(err)
			}
			got := findBreaks(released, current, knownExceptions)
			got = append(got, knownExceptions.unused()...)
			hasNeedlessMessages := c.want == "" && len(got) > 0
			if hasNeedlessMessages || !strings.Contains(strings.Join(got, "\n"), c.want) {
				t.Errorf("the messages are %q, want %q", got, c.want)
			}
		})
	}
}

// editedSample returns the source files of the sample, with the edits applied.
func editedSample(t *testing.T, edits ...edit) fstest.MapFS {
	packages := maps.Clone(sample)
	for _, e := range edits {
		switch {
		case e.old == "" && e.new == "":
			delete(packages, e.dir)
		case strings.Contains(packages[e.dir], e.old):
			packages[e.dir] = strings.ReplaceAll(packages[e.dir], e.old, e.new)
		default:
			t.Fatalf("%s has no %q", e.dir, e.old)
		}
	}
	files := make(fstest.MapFS)
	for dir, text := range packages {
		text = "package " + path.Base(dir) + "\n" + strings.ReplaceAll(text, "MODULE/", module)
		files[dir+"/source.go"] = &fstest.MapFile{Data: []byte(text)}
	}
	return files
}

// TestBadExceptions checks that an exception needs a reason directly above it, and that only internal types may be
// listed as moved.
func TestBadExceptions(t *testing.T) {
	for _, text := range []string{"kv.Open: removed", "# a reason\n\nkv.Open: removed", "# a reason\nkv.Key -> kv.Name", "# a reason\nclient.Item -> internal/a.Item"} {
		if _, err := parseExceptions(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}
