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

// Offers lists what one part of the product offers today. It maps each name to a description of its type, such as
// "flotilla get --timeout" to "duration, default 10s".
type Offers map[string]string

// Compare fails the test for each entry of the latest release that is now missing or has changed. It reads the
// release's entries from the file <folder>/v*/<list>. The parameter folder is the path from the test to this package.
//
// To record the lists of a release, run the tests in a checkout of its commit, with COMPAT_RECORD set to the name of
// the new directory. Then delete the old directory and keep the new one.
//
//	COMPAT_RECORD=v0_9 go test ./tests/compat ./cmd/flotilla -run Compat
func (o Offers) Compare(t *testing.T, folder, list string) {
	t.Helper()
	if release := os.Getenv("COMPAT_RECORD"); release != "" {
		o.record(t, filepath.Join(folder, release, list))
		return
	}
	release, releasedOffers := readList(t, folder, list)
	for _, name := range slices.Sorted(maps.Keys(releasedOffers)) {
		switch current, isOffered := o[name]; {
		case !isOffered:
			t.Errorf("%s is missing; %s has it (%s)", name, release, releasedOffers[name])
		case current != releasedOffers[name]:
			t.Errorf("%s is %s; in %s it is %s", name, current, release, releasedOffers[name])
		}
	}
}

// readList returns the name of the recorded release, such as v0.3, and one of its lists.
func readList(t *testing.T, folder, list string) (release string, released Offers) {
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
