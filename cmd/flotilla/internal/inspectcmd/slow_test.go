package inspectcmd

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestSlowRequestsShowWhereTheTimeWent(t *testing.T) {
	shard := uint64(7)
	complete := toSlowJSON(&flotillav1.SlowRequest{NodeId: 1, Door: "redis", Client: "127.0.0.1:5", Command: "set", Key: []byte("a\x1b[31m\n"), Database: 2, Shard: &shard, Group: 3,
		TookUs: 20_000, DelayedUs: 1000, SpentUs: 15_000, LogUs: 12_000})
	if complete.QueuedUs != 1000 || complete.RoutingUs != 4000 || complete.GroupUs != 3000 || complete.LogUs != 12_000 || complete.Shard != 7 {
		t.Errorf("got %+v, want shard 7 and times of 1, 4, 3 and 12 ms", complete)
	}
	partial := toSlowJSON(&flotillav1.SlowRequest{Command: "keys", Key: []byte{0xff}, ClientName: "me", TookUs: 11_000, Failed: true})
	if partial.Shard != -1 || partial.QueuedUs != -1 || partial.LogUs != -1 || partial.Key != "/w==" || partial.Encoding != "base64" {
		t.Errorf("got %+v, want a base64 key, and unknown shard and times", partial)
	}
	var out strings.Builder
	if err := printSlow(&out, []SlowJSON{complete, partial}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`"a\x1b[31m\n" in database 2`, "1.0ms", "4.0ms", "3.0ms", "12.0ms", "keys (failed)", `"\xff"`, "me"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in\n%s", want, out.String())
		}
	}
}
