package admit

import (
	"testing"
	"testing/fstest"

	"github.com/flotilla-kv/flotilla/internal/flow/cgroup"
)

func TestTheBudgetFollowsTheContainerOrTheMachine(t *testing.T) {
	// An input of zero means that there is no such limit, or that it is unknown. bytes and peak are the expected budget.
	for _, c := range []struct {
		configured, container, machine int64
		bytes, peak                    int
	}{
		{configured: 0, container: 0, machine: 64, bytes: 32, peak: 64},
		{configured: 0, container: 8, machine: 64, bytes: 8, peak: 8},
		{configured: 0, container: 128, machine: 64, bytes: 32, peak: 64},
		{configured: 4, container: 8, machine: 64, bytes: 4, peak: 4},
		{configured: 16, container: 8, machine: 64, bytes: 8, peak: 8},
		{configured: 128, container: 0, machine: 64, bytes: 64, peak: 64},
		{configured: 16, container: 0, machine: 0, bytes: 16, peak: 16},
	} {
		if got := chooseBudget(c.configured, c.container, c.machine); got.Bytes != c.bytes || got.Peak != c.peak {
			t.Errorf("%+v: got the budget %+v", c, got)
		}
	}
}

func TestTheMemoryThatLXCShowsIsAContainersLimit(t *testing.T) {
	for _, c := range []struct{ cgroupMiB, shownMiB, wantMiB int64 }{{0, 512, 512}, {1024, 512, 512}, {256, 512, 256}, {0, 1900, 1900}, {0, 2000, 1000}} {
		limits := cgroup.Limits{MemoryBytes: c.cgroupMiB * mib, MachineBytes: c.shownMiB * mib}
		if got := budgetWithin(0, limits, 2000*mib); int64(got.Bytes) != c.wantMiB*mib {
			t.Errorf("%+v: got the budget %+v", c, got)
		}
	}
}

// All pods of a machine share a limit that is nearly its whole memory.
func TestASharedLimitNeverRaisesTheBudget(t *testing.T) {
	for _, c := range []struct{ configuredMiB, ownMiB, sharedMiB, wantMiB int64 }{
		{0, 0, 1900, 1000}, {0, 0, 512, 512}, {0, 1500, 1900, 1500}, {0, 1500, 1200, 1200}, {1500, 0, 1900, 1500}, {1500, 0, 512, 512},
	} {
		limits := cgroup.Limits{MemoryBytes: c.ownMiB * mib, SharedMemoryBytes: c.sharedMiB * mib}
		if got := budgetWithin(c.configuredMiB*mib, limits, 2000*mib); int64(got.Bytes) != c.wantMiB*mib || int64(got.Peak) > c.sharedMiB*mib {
			t.Errorf("%+v: got the budget %+v", c, got)
		}
	}
}

// Kubernetes can set memory.high of each container without a limit to 90 % of the machine.
func TestMemoryHighNeverRaisesTheBudget(t *testing.T) {
	for _, c := range []struct {
		hard, high string
		want       int
	}{
		{"max", "1800", 1000}, {"max", "512", 512}, {"4000", "1800", 1000}, {"1500", "1350", 1350},
	} {
		limits, err := cgroup.Read(fstest.MapFS{
			"proc/self/cgroup":          {Data: []byte("0::/")},
			"sys/fs/cgroup/memory.max":  {Data: []byte(c.hard)},
			"sys/fs/cgroup/memory.high": {Data: []byte(c.high)},
		})
		if got := budgetWithin(0, limits, 2000); err != nil || got.Bytes != c.want {
			t.Errorf("%+v: got the budget %+v and %v", c, got, err)
		}
	}
}

func TestABudgetFollowsItsLimit(t *testing.T) {
	for _, c := range []struct{ configuredMiB, limitMiB, wantMiB int64 }{{0, 256, 256}, {0, 600, 600}, {0, 513, 512}, {0, 1, 128}, {512, 600, 512}, {512, 256, 256}} {
		got := Budget{Bytes: 512 * mib}.Follow(c.configuredMiB*mib, cgroup.Limits{MemoryBytes: c.limitMiB * mib})
		if int64(got.Bytes) != c.wantMiB*mib || got.peak() != got.Bytes {
			t.Errorf("%+v: got the budget %+v", c, got)
		}
	}
}

func TestAdmissionFollowsTheBudget(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		var share int
		n.FollowShare(10, func(bytes int) { share = bytes })
		first := n.startTake(n.connect(""), 400*mib)
		second := n.startTake(n.connect(""), 400*mib)
		if n.SetBudget(Budget{Bytes: 1500 * mib}); !second.granted() || share != 150*mib {
			t.Errorf("with more memory: granted is %v and the share is %d, want true and 150 MiB", second.granted(), share)
		}
		first.reservation.End()
		n.SetBudget(Budget{Bytes: 500 * mib})
		if o := n.connect(""); o.Fits(mib) || o.CheckRequest(100*mib) == nil || share != 50*mib {
			t.Errorf("with less memory: got %+v and a share of %d, want nothing free and 50 MiB", n.Stats(), share)
		}
	})
}

func TestAnExcessOfSocketsCountsAsHeap(t *testing.T) {
	g := New(Options{Budget: Budget{Bytes: 1000 * mib}, SocketExcess: func() int { return 600 * mib }})
	if free := g.Stats().Free; free > 0 {
		t.Errorf("%d bytes are free, want none", free)
	}
}
