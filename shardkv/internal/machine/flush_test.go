package machine

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// TestAFlushSparesEtcds checks that FLUSHALL and FLUSHDB leave virtual etcds alone, the key spaces that are served
// through etcd's API. The shard moves at the same time, so both groups must delete the same keys.
func TestAFlushSparesEtcds(t *testing.T) {
	pageName := func(owner string) string { return string(keyname.Page([]byte(owner), 7, 0)) }
	etcdKeys := []string{"etcd:{a}", "etcd:{b}", "etcd:{d}", pageName("etcd:{a}"), pageName("etcd:{b}"), pageName("etcd:{d}")}
	keyInDatabase3 := string(keyname.InDatabase(3, []byte("etcd:{a}")))
	ordinaryKeys := []string{"a", "etcd:{", "etcd:{c}", "etcd:{e}", "z", "\xff\xff", pageName("a"), pageName("etcd:{c}"),
		pageName("\xff\xff")}
	allKeys := slices.Concat(etcdKeys, ordinaryKeys, []string{keyInDatabase3})
	for name, c := range map[string]struct {
		level       uint32
		clearedSpan Span
		wantKept    []string
	}{
		"FLUSHALL": {protocol.Level4, Span{}, etcdKeys},
		"FLUSHDB":  {protocol.Level4, Span{Start: []byte{0}}, append(etcdKeys[:6:6], keyInDatabase3)},
		"a prefix": {protocol.Level4, Span{Prefix: []byte("e")},
			[]string{"a", "z", "\xff\xff", pageName("a"), pageName("\xff\xff"), keyInDatabase3}},
		"a prefix at level 9": {protocol.Level9, Span{Prefix: []byte("e")},
			append(etcdKeys[:6:6], "a", "z", "\xff\xff", pageName("a"), pageName("\xff\xff"), keyInDatabase3)},
		"a range at level 9": {protocol.Level9, Span{Start: []byte("etcd:{b}"), End: []byte("etcd:{e}")},
			slices.DeleteFunc(slices.Clone(allKeys), func(key string) bool { return key == "etcd:{c}" || key == pageName("etcd:{c}") })},
		"at level 3": {protocol.Level3, Span{}, nil},
	} {
		x := startMove(t, epoch, plain(0, put("a", "")))
		for _, r := range []*rig{x.source, x.target} {
			r.applyOne(t, epoch, &RaiseLevel{Level: c.level})
		}
		for _, key := range allKeys {
			// The value is the collection ID, 7.
			o := put(key, "\x00\x00\x00\x00\x00\x00\x00\x07")
			o.Type = typeLarge | 1
			switch {
			case keyname.IsPage(o.Key):
				o.Type = 0x20 // the type of a page
			case slices.Contains(etcdKeys, key) || key == keyInDatabase3:
				o.Type = typeLarge | typeEtcd
			}
			wantCode(t, x.source.applyOne(t, epoch, plain(0, o)), CodeOK)
		}
		x.copyPage(t, 1<<16)
		wantCode(t, x.source.applyOne(t, epoch, plain(0, Op{Kind: OpClear, Span: c.clearedSpan})), CodeOK)
		x.handOver(t, 1<<16)
		x.finish(t)
		for _, key := range allKeys {
			a := x.target.applyOne(t, epoch, plain(0, Op{Kind: OpGet, Key: []byte(key), AnyType: true}))
			if exists := a.Results[0].Existed; exists != slices.Contains(c.wantKept, key) {
				t.Errorf("%s: %q exists: %v, want the opposite", name, key, exists)
			}
		}
	}
}

// TestARestoreThatIsGivenUpLeavesNoEtcd checks that OpenCleared also deletes virtual etcds. The last Close succeeds only
// if the group is empty.
func TestARestoreThatIsGivenUpLeavesNoEtcd(t *testing.T) {
	r, putEtcd := newRig(t), put("etcd:{a}", "")
	putEtcd.Type = typeEtcd
	r.assignShards(t, epoch, 1)
	for _, c := range []Command{
		&RaiseLevel{Level: protocol.Level4}, &Close{Name: "b"}, &Load{Name: "b", Write: *plain(0, putEtcd)},
		&Open{Name: "b", Mode: OpenCleared}, &Close{Name: "other"},
	} {
		wantCode(t, r.applyOne(t, epoch, c), CodeOK)
	}
}
