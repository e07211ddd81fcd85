package backupcmd

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/backup"
)

func TestNoLossIsPromisedOnlyAfterAnObservedFreeze(t *testing.T) {
	for _, c := range []struct {
		frozen, sawFreeze bool
		want              string
	}{
		{frozen: true, sawFreeze: true, want: "No write is lost"},
		{frozen: true, sawFreeze: false, want: "Writes are lost only if that was undone later"},
		{frozen: false, sawFreeze: true, want: "are lost"},
		{frozen: false, sawFreeze: false, want: "are lost"},
	} {
		if got := lossText(&backup.Record{Frozen: c.frozen}, c.sawFreeze); !strings.HasSuffix(got, c.want) {
			t.Errorf("frozen %v, seen %v: %q, want %q", c.frozen, c.sawFreeze, got, c.want)
		}
	}
}
