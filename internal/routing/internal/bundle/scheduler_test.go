package bundle

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// rig numbers its calls from 0.
type rig struct {
	Scheduler[int]
	t     *testing.T
	now   time.Time
	seats []*Seat[int]
}

func newRig(t *testing.T) *rig {
	return &rig{Scheduler: Scheduler[int]{CallsMin: 1, IsEager: true}, t: t, now: time.Unix(1000, 0)}
}

// read describes a read of ten keys in a cluster of eight groups.
func (r *rig) read(groups ...raft.GroupID) *Candidate {
	return &Candidate{Groups: groups, ClusterGroups: 8, Ops: 10, Bytes: 400, Deadline: r.now.Add(10 * time.Second)}
}

// enter enters a call. The members of the bundle that has to be sent then must be wantSent.
func (r *rig) enter(c *Candidate, wantSent ...int) *Bundle[int] {
	r.t.Helper()
	seat := new(Seat[int])
	r.seats = append(r.seats, seat)
	return r.expect(r.Enter(r.now, seat, len(r.seats)-1, c), wantSent...)
}

func (r *rig) expect(b *Bundle[int], want ...int) *Bundle[int] {
	r.t.Helper()
	var got []int
	if b != nil {
		got = b.Members()
	}
	if !slices.Equal(got, want) || (b == nil) != (want == nil) {
		r.t.Fatalf("the calls %v are sent, want %v", got, want)
	}
	return b
}

func (r *rig) expectAlone(c *Candidate) {
	r.t.Helper()
	r.enter(c)
	if r.seats[len(r.seats)-1].IsMember() {
		r.t.Fatalf("%+v has become a member", *c)
	}
}

// serve ends a bundle and all its members, and returns the next bundle.
func (r *rig) serve(b *Bundle[int]) *Bundle[int] {
	members := b.Disband()
	for _, call := range members {
		r.Exit(r.now, r.seats[call], true /* hasSucceeded */)
	}
	return b.End(r.now, len(members))
}

func TestABundleFillsWhileThePreviousOneIsInFlight(t *testing.T) {
	r := newRig(t)
	first := r.enter(r.read(2, 3), 0)
	r.enter(r.read(2, 3))
	r.enter(r.read(2, 3))
	r.enter(r.read(2, 3))
	r.Exit(r.now, r.seats[2], false /* hasSucceeded */)
	second := r.expect(r.serve(first), 1, 3)
	r.expect(r.serve(second))
}

func TestAnEmptyBundleIsNotSent(t *testing.T) {
	r := newRig(t)
	first := r.enter(r.read(2, 3), 0)
	r.enter(r.read(2, 3))
	r.Exit(r.now, r.seats[1], false /* hasSucceeded */)
	r.expect(r.serve(first))
}

func TestReadsAreBundledOnlyUnderLoad(t *testing.T) {
	r := newRig(t)
	r.CallsMin, r.IsEager = 4, false
	for range 12 {
		r.expectAlone(r.read(2, 3))
	}
	b := r.enter(r.read(2, 3), 12)
	for _, seat := range r.seats[:12] {
		r.Exit(r.now, seat, true /* hasSucceeded */)
	}
	r.serve(b)
	r.serve(r.enter(r.read(2, 3), 13))
	r.now = r.now.Add(fillTime)
	large := r.read(2, 3)
	large.Ops = busyOps
	for range 3 {
		r.expectAlone(large)
	}
	r.enter(large, 17)
}

func TestReadsShareABundleIfTheyUseTheSameGroupsOrMost(t *testing.T) {
	r := newRig(t)
	r.enter(r.read(2, 3), 0)
	r.enter(r.read(2, 4), 1)
	r.enter(r.read(2, 3, 4, 5), 2)
	wide := r.enter(r.read(2, 3, 4, 5, 6), 3)
	r.enter(r.read(5, 6, 7, 8, 9))
	r.enter(r.read(2, 3, 4, 5, 6, 7))
	r.expect(r.serve(wide), 4, 5)
}

func TestWhichCandidatesGoAlone(t *testing.T) {
	r := newRig(t)
	for _, edit := range []func(*Candidate){
		func(c *Candidate) { c.Groups = c.Groups[:1] },
		func(c *Candidate) { c.Ops = MemberOpsMax + 1 },
		func(c *Candidate) { c.Bytes = memberBytesMax + 1 },
		func(c *Candidate) { c.Deadline = r.now.Add(timeLeftMin - 1) },
		func(c *Candidate) { c.MustGoAlone = true },
	} {
		c := r.read(2, 3)
		edit(c)
		r.expectAlone(c)
	}
}

func TestAFullBundleIsSentAtOnce(t *testing.T) {
	for _, size := range [][2]int{{MemberOpsMax, 1}, {1, memberBytesMax}} {
		r := newRig(t)
		c := r.read(2, 3)
		c.Ops, c.Bytes = size[0], size[1]
		r.enter(c, 0)
		for range 4 {
			r.enter(c)
		}
		r.enter(c, 1, 2, 3, 4)
	}
}

func TestTheWaitsOfAReadAreBounded(t *testing.T) {
	r := newRig(t)
	began := r.now
	r.enter(r.read(2, 3), 0)
	r.enter(r.read(2, 3))
	seat := r.seats[1]
	if b, isOverdue := seat.Tick(seat.WakeAt().Add(-1)); b != nil || isOverdue {
		t.Fatal("an early tick has an effect")
	}
	b, _ := seat.Tick(began.Add(fillTime))
	r.expect(b, 1)
	if _, isOverdue := seat.Tick(began.Add(patienceMin)); !isOverdue {
		t.Fatalf("the member waits until %v", seat.WakeAt().Sub(began))
	}
}

func TestPatienceFollowsTheUsualDuration(t *testing.T) {
	r := newRig(t)
	for i := range 50 {
		b := r.enter(r.read(2, 3), i)
		r.now = r.now.Add(300 * time.Millisecond)
		r.serve(b)
	}
	r.enter(r.read(2, 3), 50)
	if got := r.seats[50].WakeAt().Sub(r.now); got.Round(10*time.Millisecond) != 1200*time.Millisecond {
		t.Errorf("a member waits for %v, want 1.2 s", got)
	}
	hurried := r.read(2, 3)
	hurried.Deadline = r.now.Add(time.Second)
	r.enter(hurried)
	if got := r.seats[51].leaveAt.Sub(r.now); got != 500*time.Millisecond {
		t.Errorf("a member with a second left waits for %v, want half of it", got)
	}
}

func TestAClassPausesAfterAUselessBundle(t *testing.T) {
	r := newRig(t)
	r.IsEager = false
	large := r.read(2, 3)
	large.Ops = busyOps
	b := r.enter(large, 0)
	b.Disband()
	b.End(r.now, 0 /* servedCount */)
	r.expectAlone(large)
	r.now = r.now.Add(pause)
	r.enter(large, 2)
}

func TestTheNumberOfQueuesIsBounded(t *testing.T) {
	r := newRig(t)
	held := r.enter(r.read(2, 3), 0)
	for i := range 10_000 {
		r.serve(r.enter(r.read(2, raft.GroupID(4+i)), 1+i))
	}
	if len(r.queues) > 2*idleQueuesMin {
		t.Errorf("one call has %d queues", len(r.queues))
	}
	r.enter(r.read(2, 3))
	r.expect(r.serve(held), 10_001)
}
