package compat

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestListsAreOfTheLatestRelease checks that the lists were recorded from the latest release. Otherwise that release's
// new features would not be protected.
func TestListsAreOfTheLatestRelease(t *testing.T) {
	latest := releases.Latest().Version
	for _, list := range []string{"commands.txt", "json.txt", "metrics.txt", "wire.txt"} {
		if release, _ := readList(t, ".", list); !strings.HasPrefix("v"+latest, release+".") {
			t.Errorf("%s is of %s: record that of release %s, as Offers.Compare says", list, release, latest)
		}
	}
}
