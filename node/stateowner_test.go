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
		nodes := cl.found(3)
		nodes[0].stop()
		nodes[1].stop()
		swap := func(a, b string) {
			if err := errors.Join(os.Rename(a, a+"~"), os.Rename(b, a), os.Rename(a+"~", b)); err != nil {
				t.Fatal(err)
			}
		}
		for _, x := range []struct{ half, other, want string }{
			{"state", filepath.Join(nodes[1].dir(), "state"), "different nodes"},
			{"log", t.TempDir(), "is empty"},
		} {
			own := filepath.Join(nodes[0].dir(), x.half)
			swap(own, x.other)
			n, err := cl.launch(0, cl.Options(0))
			if err == nil {
				err = n.Stop(t.Context())
			}
			if err == nil || !strings.Contains(err.Error(), x.want) {
				t.Fatalf("with another %s: %v, want %q", x.half, err, x.want)
			}
			swap(own, x.other)
		}
		cl.Start(0)
		cl.Start(1)
		cl.Settle()
	})
}
