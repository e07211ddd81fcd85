package runcmd

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestOnlyNewerUsersBelowLevel9AreLeftToTheOperator(t *testing.T) {
	known := shardmap.Access{Revision: 20, Users: []shardmap.User{{Name: "app", Rules: "on", Revision: 20}}}
	for _, test := range []struct {
		level         uint32
		recoveredLast raft.Index
		want          string
	}{
		{protocol.Serving, 19, "--delete-others"},
		{protocol.Serving, 20, ""},
		{protocol.Serving, 0, "may be older or newer"},
		{protocol.Level9, 19, "applies them when it starts"},
	} {
		var out strings.Builder
		saveNewerUsers(&out, t.TempDir(), &node.Remains{Access: known, Level: test.level}, test.recoveredLast)
		got := out.String()
		if !strings.Contains(got, test.want) || strings.Contains(got, "--delete-others") != (test.want == "--delete-others") {
			t.Errorf("at level %d after entry %d, the command prints %q, want %q", test.level, test.recoveredLast, got, test.want)
		}
	}
}
