package shardctrler

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

func TestWhenANodeRaisesItsFiles(t *testing.T) {
	member := func(name string, highest, prepared uint32) *memberLevels {
		return &memberLevels{name: name, response: &flotillav1.PrepareLevelResponse{Highest: highest, Prepared: prepared}}
	}
	const below = protocol.Serving - 1
	self, lastRelease := member("self", protocol.Highest, below), member("last", protocol.Serving, below)
	prepared, old, silent := member("prepared", protocol.Highest, protocol.Serving), member("old", below, below), &memberLevels{name: "silent"}
	for _, c := range []struct {
		members  []*memberLevels
		isForced bool
		// want is a part of what the node waits for, or empty if it goes on.
		want string
	}{
		{[]*memberLevels{self}, false, ""},
		{[]*memberLevels{self, lastRelease}, false, ""},
		{[]*memberLevels{self, lastRelease, silent}, false, "(silent)"},
		{[]*memberLevels{self, lastRelease, silent}, true, ""},
		{[]*memberLevels{self, old, silent}, false, "(old): stop all nodes"},
		{[]*memberLevels{self, old, silent}, true, "(old): stop all nodes"},
		{[]*memberLevels{self, old, silent, prepared}, false, ""},
	} {
		mayRaise, waitingFor := mayRaiseFiles(c.members, c.isForced)
		if mayRaise != (c.want == "") || !strings.Contains(waitingFor, c.want) {
			t.Errorf("with %d members, forced %v: got %v and %q, want %q", len(c.members), c.isForced, mayRaise, waitingFor, c.want)
		}
	}
}
