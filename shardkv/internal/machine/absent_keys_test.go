package machine

import (
	"fmt"
	"testing"
)

// trackingRig is a history of one shard.
type trackingRig struct {
	t       *testing.T
	history History
	shard   *Shard
}

func newTrackingRig(t *testing.T) *trackingRig {
	r := &trackingRig{t: t, shard: &Shard{ID: 65_535, ShardRecord: ShardRecord{State: ShardOwned, Incarnation: 1}}}
	r.history.restart(0, []*Shard{r.shard})
	return r
}

// track returns the write count for the check.
func (r *trackingRig) track(key string) uint64 {
	r.history.Track(r.shard.ID, []byte(key))
	return r.shard.Writes
}

func (r *trackingRig) stage(kind EventKind, key string) {
	r.shard.Writes++
	r.history.add(r.shard, kind, []byte(key), nil, 0)
}

func (r *trackingRig) commit() { r.history.publish(0, []*Shard{r.shard}) }

func (r *trackingRig) want(key string, writeCount uint64, wantPut, wantKnown bool) {
	r.t.Helper()
	if wasPut, known := r.history.Untrack(r.shard.ID, []byte(key), writeCount); wasPut != wantPut || known != wantKnown {
		r.t.Errorf("%s since %d: wasPut is %v and known is %v, want %v and %v", key, writeCount, wasPut, known, wantPut, wantKnown)
	}
}

func TestEachCallerOfATrackedKeyGetsItsAnswer(t *testing.T) {
	r := newTrackingRig(t)
	r.stage(EventPut, "other")
	r.commit()
	first := r.track("k")
	r.stage(EventPut, "k")
	r.stage(EventDelete, "k")
	r.commit()
	second := r.track("k")
	r.stage(EventExpired, "k")
	r.commit()
	r.want("k", first-1, false, false)
	r.want("k", first, true, true)
	r.want("k", second, false, true)
	if n := len(r.history.absent.keys); n > 0 {
		t.Errorf("%d keys are still tracked after their checks", n)
	}
}

func TestKeysAreTrackedInABatchThatIsTooLarge(t *testing.T) {
	r := newTrackingRig(t)
	for _, key := range []string{"early", "late", "untouched"} {
		r.track(key)
	}
	r.stage(EventPut, "early")
	for !r.history.tooLarge {
		r.stage(EventPut, "other")
	}
	r.stage(EventPut|eventLarge, "late")
	r.commit()
	r.want("early", 0, true, true)
	r.want("late", 0, true, true)
	r.want("untouched", 0, false, true)
}

func TestTrackingEndsWithTheHistoryOfAShard(t *testing.T) {
	r := newTrackingRig(t)
	writeCount := r.track("k")
	// The shard has been in another group, which has written to it.
	r.shard.Incarnation++
	r.shard.Writes += 2
	r.shard.historyBegin = r.shard.Writes
	r.commit()
	r.want("k", writeCount, false, false)
}

func TestTheOldestTrackedKeysAreForgotten(t *testing.T) {
	r := newTrackingRig(t)
	r.track("old")
	for i := range 3 * absentKeysMax {
		r.track(fmt.Sprint("checked", i))
		r.want(fmt.Sprint("checked", i), 0, false, true)
	}
	r.want("old", 0, false, true)
	for i := range absentKeysMax + 1 {
		r.track(fmt.Sprint("abandoned", i))
	}
	if n := len(r.history.absent.keys); n > absentKeysMax {
		t.Errorf("%d keys are tracked, want at most %d", n, absentKeysMax)
	}
	r.want("abandoned0", 0, false, false)
	r.want(fmt.Sprint("abandoned", absentKeysMax/2), 0, false, true)
}
