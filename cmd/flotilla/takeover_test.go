package main

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
)

func TestOnlyAFreezeThatWasSeenLosesNothing(t *testing.T) {
	for _, c := range []struct {
		frozen, seen bool
		want         string
	}{
		{true, true, "No write is lost"},
		{true, false, "Writes are lost only if that was undone later"},
		{false, true, "are lost"},
		{false, false, "are lost"},
	} {
		if got := lossText(&backup.Record{Frozen: c.frozen}, c.seen); !strings.HasSuffix(got, c.want) {
			t.Errorf("frozen %v, seen %v: %q, want %q", c.frozen, c.seen, got, c.want)
		}
	}
}
