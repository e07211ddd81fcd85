package releases

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/version"
)

// formatDirs lists the packages that define on-disk and log formats.
var formatDirs = []string{"raft", "raft/multiraft", "raft/logstore", "raft/statestore", "internal/storage/disk", "internal/protocol/mapcodec", "internal/protocol",
	"shardkv/internal/machine", "shardctrler/internal/topology"}

// formatName matches the names of constants that hold format versions.
var formatName = regexp.MustCompile(`^(highest|format|\w*(Version|Format|WithLevel)(Recovered)?)$`)

// TestEveryFormatHasARelease checks that every format version in the source has a row in Formats, and that the release
// that writes it is in All once it is published. Otherwise the upgrade tests would not open that release's
// directories.
func TestEveryFormatHasARelease(t *testing.T) {
	inSource := make(map[string]bool)
	for _, dir := range formatDirs {
		for name, value := range constants(t, dir) {
			inSource[name] = true
			if !slices.ContainsFunc(Formats, func(f Format) bool { return f.Const == name && f.Version == value }) {
				t.Errorf("%s is %s, and Formats has no such row: a new format needs a new feature level. "+
					"Add a row with the release that will write it first", name, value)
			}
		}
	}
	for _, f := range Formats {
		if !inSource[f.Const] {
			t.Errorf("%s is in Formats and not in the source: if it has moved, change its rows. Releases still write it", f.Const)
		}
		if f.Release != version.Number && !slices.ContainsFunc(All, func(r Release) bool { return r.Version == f.Release }) {
			t.Errorf("release %s writes version %s of %s, and no test opens its directories: add the release to All", f.Release, f.Version, f.Const)
		}
	}
}

// constants returns the format versions in the source of a package, by file and name.
func constants(t *testing.T, dir string) map[string]string {
	t.Helper()
	values := make(map[string]string)
	for _, name := range goFiles(t, filepath.Join(Root(t), dir)) {
		if isBuilt, err := build.Default.MatchFile(filepath.Split(name)); err != nil || !isBuilt {
			continue // the file is built only with a test tag
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, declaration := range file.Decls {
			group, ok := declaration.(*ast.GenDecl)
			if !ok || group.Tok != token.CONST {
				continue
			}
			for _, spec := range group.Specs {
				spec := spec.(*ast.ValueSpec)
				for i, id := range spec.Names {
					if formatName.MatchString(id.Name) && i < len(spec.Values) {
						values[fmt.Sprintf("%s/%s %s", dir, filepath.Base(name), id.Name)] = types.ExprString(spec.Values[i])
					}
				}
			}
		}
	}
	return values
}
