package compat

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Offers is what one part of the product offers today: the kind of each thing by its
// name, such as "flotilla get --timeout" and "duration, default 10s".
type Offers map[string]string

// Compare fails for each thing that the latest release offered and that is missing or of another
// kind today. The release's list is the file list in the folder v* of folder, which is the path
// to this package from the test.
//
// To record the lists of a release, run the tests in a checkout of its commit, with the name of
// the new folder in COMPAT_RECORD. Then replace the old folder by it.
//
//	COMPAT_RECORD=v0_5 go test ./tests/compat ./cmd/flotilla -run Compat
func (o Offers) Compare(t *testing.T, folder, list string) {
	t.Helper()
	if release := os.Getenv("COMPAT_RECORD"); release != "" {
		o.record(t, filepath.Join(folder, release, list))
		return
	}
	release, released := read(t, folder, list)
	for _, name := range slices.Sorted(maps.Keys(released)) {
		switch now, offered := o[name]; {
		case !offered:
			t.Errorf("%s is missing; %s has it (%s)", name, release, released[name])
		case now != released[name]:
			t.Errorf("%s is %s; in %s it is %s", name, now, release, released[name])
		}
	}
}

// read returns the name of the release that has a folder, such as v0.3, and one of its lists.
func read(t *testing.T, folder, list string) (release string, released Offers) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(folder, "v*", list))
	if err != nil || len(files) != 1 {
		t.Fatalf("want %s of one release in %s, found %v (%v)", list, folder, files, err)
	}
	content, err := os.ReadFile(files[0])
	if err != nil {
		t.Fatal(err)
	}
	released = make(Offers)
	for line := range strings.Lines(string(content)) {
		name, kind, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " = ")
		released[name] = kind
	}
	return strings.ReplaceAll(filepath.Base(filepath.Dir(files[0])), "_", "."), released
}

func (o Offers) record(t *testing.T, file string) {
	var lines strings.Builder
	for _, name := range slices.Sorted(maps.Keys(o)) {
		fmt.Fprintf(&lines, "%s = %s\n", name, o[name])
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(lines.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}
