package node

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestLogAndStateMustBelongTogether checks that a node refuses the log or state of another
// data dir, and works once the mistake is undone.
func TestLogAndStateMustBelongTogether(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		nodes[0].stop()
		nodes[1].stop()
		swap := func(a, b string) {
			if err := errors.Join(os.Rename(a, a+"~"), os.Rename(b, a), os.Rename(a+"~", b)); err != nil {
				t.Fatal(err)
			}
		}
		for _, x := range []struct{ store, foreignDir, want string }{
			{"state", filepath.Join(nodes[1].dir(), "state"), "different nodes"},
			{"log", t.TempDir(), "is empty"},
		} {
			ownDir := filepath.Join(nodes[0].dir(), x.store)
			swap(ownDir, x.foreignDir)
			n, err := cl.launch(0, cl.Options(0))
			if err == nil {
				err = n.Stop(t.Context())
			}
			if err == nil || !strings.Contains(err.Error(), x.want) {
				t.Fatalf("with another %s: %v, want %q", x.store, err, x.want)
			}
			swap(ownDir, x.foreignDir)
		}
		cl.Start(0)
		cl.Start(1)
		cl.Settle()
	})
}
