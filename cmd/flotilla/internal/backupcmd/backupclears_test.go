package backupcmd

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearwire"
)

func TestWhichClearsPrecedeARestore(t *testing.T) {
	cut := time.UnixMilli(1_800_000_000_000)
	users := clears.Range{Kind: clears.Keys, Prefix: "user:"}
	for _, test := range []struct {
		cleared     clears.Range
		began, last time.Duration
		want        bool
	}{
		{users, -time.Millisecond, 0, true},
		{users, 0, 0, false},
		{users, -time.Hour, 0, false},
		{users, -time.Hour, -time.Second, true},
		{clears.Range{Kind: clears.All}, -time.Second, 0, true},
		{clears.Range{Kind: clears.Database}, -time.Second, 0, true},
		{clears.Range{Kind: clears.Database, Database: 3}, -time.Second, 0, false},
		{clears.Range{Kind: clears.Keys, Prefix: "u"}, -time.Second, 0, true},
		{clears.Range{Kind: clears.Keys, Prefix: "cache:"}, -time.Second, 0, false},
		{clears.Range{Kind: clears.Keys, Start: "user:5", End: "z"}, -time.Second, 0, true},
		{clears.Range{Kind: clears.Keys, Start: "v"}, -time.Second, 0, false},
		{clears.Range{Kind: clears.Keys, End: "user:"}, -time.Second, 0, false},
		{clears.Range{Kind: clears.EtcdKeys, Etcd: "a", Prefix: "user:"}, -time.Second, 0, false},
	} {
		e := &flotillav1.Event{Time: clears.TimeText(cut.Add(test.began).UnixMilli()), Cleared: clearwire.EncodeRange(test.cleared)}
		if test.last != 0 {
			e.LastRequest = clears.TimeText(cut.Add(test.last).UnixMilli())
		}
		if got := firstClearBetween([]*flotillav1.Event{{}, e}, cut.Add(-sameMistakeMax), cut, &backup.KeySelection{Prefix: "user:"}) != nil; got != test.want {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}
