package store

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
	"github.com/flotilla-kv/flotilla/internal/keys/presence"
)

// TestARestoreRecognizesTheKeysOfASet ties package presence, which nodes use, to the names that this package makes.
func TestARestoreRecognizesTheKeysOfASet(t *testing.T) {
	const s Set = "a.b:1"
	leasePrefix, _ := lockqueue.Prefix(s.LeaseName("w"))
	lease := lockqueue.NewKey(leasePrefix, rand.Text())
	for _, database := range []int{0, 3} {
		stored := func(key string) []byte { return keyname.InDatabase(database, []byte(key)) }
		for key, want := range map[string]bool{
			s.entryKey("w"): true, s.entryKey("a/{a}"): true, s.ReportKey("w"): true, s.historyKey(): true, lease: true,
			s.HeadKey(): false, s.WishesKey(): false, s.FenceKey(5): false, s.DataPrefix(5) + s.entryKey("w"): false,
			"a/{b}/table/worker/w": false, "a/{ab}/table/worker/w": false, "/{}/table/worker/w": false, "a/{a}/state/mine": false, "": false,
		} {
			if got := presence.Is(stored(key), 1 /* expiry */); got != want {
				t.Errorf("Is(%q) is %v", key, got)
			}
			set, isData := presence.SetOfData(stored(key))
			if isData != strings.HasPrefix(key, s.DataPrefix(5)) || (isData && !strings.HasPrefix(string(stored(lease)), string(set.LeasePrefix()))) {
				t.Errorf("SetOfData(%q) is %v, %v", key, set, isData)
			}
		}
		if presence.Is(stored(lease), 0 /* expiry */) {
			t.Error("a key without an expiry counts as that of a lock")
		}
	}
}
