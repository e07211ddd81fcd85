package views

import (
	"errors"
	"slices"
	"testing"
	"time"
)

// node has the views of one replica.
type node struct {
	*replica
	table  Table
	now    time.Time
	moment int64
	count  ID
}

func newNode(t *testing.T, budgetBytes int) *node {
	n := &node{replica: newReplica(t), now: time.Unix(1e9, 0), moment: 10}
	n.table.SetBudget(budgetBytes)
	t.Cleanup(func() { n.table.Close(errReleased) })
	return n
}

func (n *node) holdFor(user string) (*Part, error) {
	n.count++
	return n.table.Hold(n.now, &n.Holder, Hold{View: n.count, User: user, Group: 2})
}

// open opens views of the present state.
func (n *node) open(users ...string) {
	for _, user := range users {
		p, err := n.holdFor(user)
		n.check(err)
		p.AwaitHeld(false, func(error) {})
		p.Cut(n.moment)
		n.moment++
		n.apply(n.moment, "value")
	}
}

// openOld opens views that each pin their own memory, which makes about 160 KiB.
func (n *node) openOld(users ...string) {
	for _, user := range users {
		n.open(user)
		n.check(n.store.Flush())
	}
}

// sweep lets time pass, and returns the views that can still be read.
func (n *node) sweep(after time.Duration, lacksDisk bool) (left []ID) {
	n.now = n.now.Add(after)
	n.table.Sweep(n.now, func() bool { return lacksDisk })
	for id, v := range n.table.views {
		if len(v.parts) > 0 && v.parts[0].phase != lost {
			left = append(left, id)
		}
	}
	slices.Sort(left)
	return left
}

func (n *node) wantLeft(got []ID, want ...ID) {
	if n.Helper(); !slices.Equal(got, want) {
		n.Errorf("the views %v are left, want %v", got, want)
	}
}

func (n *node) wantReason(id ID, want error) {
	n.Helper()
	if _, err := n.table.Find(n.now, id, 2); err != (LostError{want}) {
		n.Errorf("view %d gives %v, want %v", id, err, want)
	}
}

func TestAViewEndsWithItsLease(t *testing.T) {
	n := newNode(t, 1<<30)
	n.open("ada", "ada", "ada", "ada")
	n.table.Release(4)
	n.wantLeft(n.sweep(Lease, false), 1, 2, 3)
	n.table.Renew(n.now, 1)
	_, err := n.table.Find(n.now, 2, 2)
	n.check(err)
	n.wantLeft(n.sweep(time.Second, false), 1, 2)
	n.wantReason(3, errUnknown)
}

// Such a part makes its replica commit each entry on its own.
func TestAPartThatDoesNotOpenEnds(t *testing.T) {
	n := newNode(t, 1<<30)
	for _, isCut := range []bool{false, true} {
		p, err := n.holdFor("ada")
		n.check(err)
		if p.AwaitHeld(false, func(error) {}); isCut {
			p.Cut(1e6)
		}
	}
	n.wantLeft(n.sweep(holdTimeMax+time.Second, false), 2)
	n.table.Renew(n.now, 2)
	n.wantLeft(n.sweep(Lease-time.Second, false))
}

func TestTheYoungestCostlyViewOfTheLargestUserGoesFirst(t *testing.T) {
	n := newNode(t, 720<<10)
	n.openOld("ada", "eve", "eve", "eve", "eve", "ada")
	n.open("eve")
	n.wantLeft(n.sweep(0, false), 1, 2, 3, 6, 7)
	n.wantReason(5, errMemory)
	if stats := n.table.Stats(); stats.Bytes > 720<<10 || stats.Bytes < 640<<10 || stats.Dropped != 2 || stats.Views != 5 {
		t.Errorf("got %+v, want two dropped views, and the others within the budget", stats)
	}
}

func TestTheOldestViewGoesWhenTheDiskFills(t *testing.T) {
	n := newNode(t, 1<<30)
	n.open("ada", "eve", "ada")
	n.wantLeft(n.sweep(time.Second, true), 1, 2, 3)
	n.wantLeft(n.sweep(diskAgeMin, true), 2, 3)
	n.wantLeft(n.sweep(diskPause/2, true), 2, 3)
	n.wantLeft(n.sweep(diskPause, true), 3)
	n.wantLeft(n.sweep(time.Second, false), 3)
	n.wantReason(1, errDisk)
}

func TestAUserCannotTakeAllRoomForViews(t *testing.T) {
	n := newNode(t, 64*partBytes)
	for _, x := range []struct {
		user string
		want int
	}{{"eve", 32}, {"ada", 16}, {"eve", 0}, {"bob", 8}} {
		opened := 0
		for ; opened < 100; opened++ {
			if _, err := n.holdFor(x.user); errors.Is(err, ErrTooMany) {
				break
			}
		}
		if opened != x.want {
			t.Errorf("%s has opened %d views, want %d", x.user, opened, x.want)
		}
	}
}
