package main

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestSlow(t *testing.T) {
	shard := uint64(7)
	known := toSlowJSON(&flotillav1.SlowRequest{NodeId: 1, Door: "redis", Client: "127.0.0.1:5", Command: "set", Key: []byte("a\x1b[31m\n"), Database: 2, Shard: &shard, Group: 3,
		TookUs: 20_000, DelayedUs: 1000, SpentUs: 15_000, LogUs: 12_000})
	if known.QueuedUs != 1000 || known.RoutingUs != 4000 || known.GroupUs != 3000 || known.LogUs != 12_000 || known.Shard != 7 {
		t.Errorf("got %+v, want shard 7 and times of 1, 4, 3 and 12 ms", known)
	}
	brief := toSlowJSON(&flotillav1.SlowRequest{Command: "keys", Key: []byte{0xff}, ClientName: "me", TookUs: 11_000, Failed: true})
	if brief.Shard != -1 || brief.QueuedUs != -1 || brief.LogUs != -1 || brief.Key != "/w==" || brief.Encoding != "base64" {
		t.Errorf("got %+v, want a base64 key, and unknown shard and times", brief)
	}
	var out strings.Builder
	if err := printSlow(&out, []slowJSON{known, brief}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`"a\x1b[31m\n" in database 2`, "1.0ms", "4.0ms", "3.0ms", "12.0ms", "keys (failed)", `"\xff"`, "me"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in\n%s", want, out.String())
		}
	}
}
