package bundle

import (
	"slices"
	"testing"
	"time"
)

// Keys of the groups 2 to 4.
var (
	low, otherLow = Key{Group: 2, Hash: 1}, Key{Group: 2, Hash: 2}
	middle        = Key{Group: 3, Hash: 3}
	high          = Key{Group: 4, Hash: 4}
)

func newWriteRig(t *testing.T) *rig {
	r := newRig(t)
	r.CallsMin, r.IsEager = 4, false
	return r
}

// write describes a write of keys, which must be in the order of their groups. A key with the hash 0 gets a new one.
func (r *rig) write(keys ...Key) *Candidate {
	c := &Candidate{Ops: len(keys), LockedKeys: keys, Deadline: r.now.Add(8 * time.Second)}
	for i, key := range keys {
		c.Groups = append(c.Groups, key.Group)
		if key.Hash == 0 {
			keys[i].Hash = uint64(100 + len(r.seats))
		}
	}
	c.Groups = slices.Compact(c.Groups)
	return c
}

// heat enters four writes, and returns the bundle of the last.
func (r *rig) heat(keys ...Key) *Bundle[int] {
	r.t.Helper()
	for range 3 {
		r.expectAlone(r.write(slices.Clone(keys)...))
	}
	return r.enter(r.write(slices.Clone(keys)...), len(r.seats))
}

func TestOnlyAHotKeyAtAParticipantMakesBundles(t *testing.T) {
	r := newWriteRig(t)
	r.expectAlone(r.write(low, low, low, low, high))
	for range 10 {
		r.expectAlone(r.write(Key{Group: 2}, high))
		r.expectAlone(r.write(middle, middle))
	}
	r.heat(otherLow, high)
}

func TestWritesOfABundleHaveTheSameKeyGroupsAndResults(t *testing.T) {
	r := newWriteRig(t)
	first := r.heat(low, high)
	r.enter(r.write(low, Key{Group: 2}, high))
	r.enter(r.write(low, Key{Group: 3}, high), 5)
	blind := r.write(low, high)
	blind.Results.SkipsPutVersions = true
	r.enter(blind, 6)
	r.heat(otherLow, high)
	r.enter(r.write(low, high))
	r.expect(r.serve(first), 4, 11)
}

func TestAKeyStaysHotUntilItHasNoUser(t *testing.T) {
	r := newWriteRig(t)
	b := r.heat(low, high)
	for _, seat := range r.seats[:3] {
		r.Exit(r.now, seat, true /* hasSucceeded */)
	}
	r.enter(r.write(low, high))
	r.serve(r.expect(r.serve(b), 4))
	if len(r.users) > 0 {
		t.Errorf("the keys %v are still counted", r.users)
	}
	r.expectAlone(r.write(low, high))
}

func TestTheWaitsOfAWrite(t *testing.T) {
	for name, c := range map[string]struct {
		keys                  []Key
		sendAfter, leaveAfter time.Duration
	}{
		"two hot keys":     {[]Key{low, high}, 2 * time.Second, 8 * time.Second},
		"one hot key":      {[]Key{low, {Group: 4}}, fillTime, 8 * time.Second},
		"a cold key first": {[]Key{{Group: 2}, middle, high}, 2 * time.Second, 4 * time.Second},
	} {
		r := newWriteRig(t)
		r.heat(c.keys...)
		seat := r.seats[3]
		if send, leave := seat.sendBy.Sub(r.now), seat.leaveAt.Sub(r.now); send != c.sendAfter || leave != c.leaveAfter {
			t.Errorf("%s: is sent after %v and leaves after %v, want %v and %v", name, send, leave, c.sendAfter, c.leaveAfter)
		}
	}
}

func TestSlowWritesOfOneHotKeyGoAlone(t *testing.T) {
	r := newWriteRig(t)
	b := r.heat(low, Key{Group: 4})
	r.now = r.now.Add(8 * offerAfter)
	r.serve(b)
	r.expectAlone(r.write(low, Key{Group: 4}))
}
