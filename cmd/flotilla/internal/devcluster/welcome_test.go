package devcluster

import (
	"strings"
	"testing"
)

func TestTheWelcomeSaysIfTheDataIsTemporary(t *testing.T) {
	for dir, isTemporary := range map[string]bool{"": true, "kept": false} {
		var out strings.Builder
		printWelcome(&out, Options{DataDir: dir}, []int{0})
		if strings.Contains(out.String(), "temporary") != isTemporary {
			t.Errorf("with the data dir %q, the welcome is:\n%s", dir, &out)
		}
	}
}
