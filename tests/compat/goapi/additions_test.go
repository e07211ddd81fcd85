package goapi

import (
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// generatedDir has the code of the .proto files. Nodes can exchange a new field only if it is there, so its names need no
// user.
const generatedDir = "api/flotilla/v1"

func checkAdditions(t *testing.T, names []string) {
	listed := readExceptions(t, "additions.txt")
	for _, name := range names {
		if !listed.accepts(name) {
			t.Errorf("%s is new, and programs can reach it: hide it from them, or say in additions.txt which user needs it", name)
		}
	}
	for _, line := range listed.unused() {
		t.Errorf("additions.txt: %q is not a new name: delete it", line)
	}
}

// findAdditions returns the sorted names that only the current API has, such as client.Client.Get.
func findAdditions(released, current []*types.Package, knownExceptions exceptions) []string {
	old := namesIn(merge(released, knownExceptions.currentName))
	return slices.DeleteFunc(namesIn(merge(current, sameName)), func(name string) bool {
		_, isOld := slices.BinarySearch(old, name)
		return isOld || strings.HasPrefix(name, generatedDir+".")
	})
}

// namesIn returns the sorted names of a merged API, with the fields and methods of its types. Unlike apidiff, it also
// sees the members of a new type.
func namesIn(api *types.Package) (names []string) {
	for _, declared := range api.Scope().Names() {
		name, isExported := strings.CutPrefix(declared, exportedPrefix)
		if !isExported {
			continue
		}
		names = append(names, name)
		typeName, isType := api.Scope().Lookup(declared).(*types.TypeName)
		if !isType {
			continue
		}
		for _, member := range membersOf(typeName.Type()) {
			if member.Exported() {
				names = append(names, name+"."+member.Name())
			}
		}
	}
	slices.Sort(names)
	return names
}

func membersOf(t types.Type) (members []types.Object) {
	if fields, ok := t.Underlying().(*types.Struct); ok {
		for field := range fields.Fields() {
			members = append(members, field)
		}
	}
	if !types.IsInterface(t) {
		t = types.NewPointer(t)
	}
	for method := range types.NewMethodSet(t).Methods() {
		members = append(members, method.Obj())
	}
	return members
}

func TestAdditionsAreFound(t *testing.T) {
	externalImporter := dependencies(t, releases.Root(t))
	generated := edit{generatedDir, "", "type Request struct { Key string }"}
	released, err := load(t, editedSample(t, generated), externalImporter)
	if err != nil {
		t.Fatal(err)
	}
	for want, edits := range map[string][]edit{
		"":                          {{"kv", "const", "func open(); const"}, {"internal/files", "Size", "Size, Age"}, {generatedDir, "Key", "Key, Value"}},
		"kv.Dial, kv.Min":           {{"kv", "const", "func Dial(); const Min = 0; const"}},
		"kv.Key.Prev":               {{"kv", "const", "func (*Key) Prev(); func (Key) prev(); const"}},
		"kv.Options.Zone":           {{"kv", "Name string", "Name, Zone, rack string"}},
		"kv.Closer, kv.Closer.Stop": {{"kv", "const", "type Closer interface { Stop() }; const"}},
		"internal/files.Node.Rack":  {{"internal/files", "Zone", "Zone, Rack"}},
		"more.T, package more":      {{"more", "", "type T int"}},
	} {
		current, err := load(t, editedSample(t, append([]edit{generated}, edits...)...), externalImporter)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(findAdditions(released, current, nil), ", "); got != want {
			t.Errorf("the new names are %q, want %q", got, want)
		}
	}
}
