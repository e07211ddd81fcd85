package inspectcmd

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestStatusShowsLastBackup checks that status shows the last backup even if a group was added since.
func TestStatusShowsLastBackup(t *testing.T) {
	const line = "last backup: 2026-12-21T13:56:01Z\n"
	for want, groups := range map[bool][]*flotillav1.GroupStatus{
		true:  {{Id: 2, BackedUp: 1797861361677}, {Id: 3}},
		false: {{Id: 2}},
	} {
		var out strings.Builder
		if err := PrintStatus(&out, &flotillav1.ClusterStatus{Groups: groups}); err != nil || strings.Contains(out.String(), line) != want {
			t.Errorf("printStatus returns %v and prints\n%s\nwant the last backup to be shown: %v", err, out.String(), want)
		}
	}
}
