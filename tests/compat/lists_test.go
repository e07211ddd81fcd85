package compat

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestListsAreOfTheLatestRelease: what only a later release offers would have no test.
func TestListsAreOfTheLatestRelease(t *testing.T) {
	latest := releases.All[len(releases.All)-1].Version
	for _, list := range []string{"commands.txt", "json.txt", "metrics.txt", "wire.txt"} {
		if release, _ := read(t, ".", list); !strings.HasPrefix("v"+latest, release+".") {
			t.Errorf("%s is of %s: record that of release %s, as Offers.Compare says", list, release, latest)
		}
	}
}
