package topology

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// Plans at a released feature level must not change, or the decisions that its release has recorded would not replay.
// The same test gives these digests at the commits of the releases. Other processors may round differently.
func TestPlansOfReleasesStayTheSame(t *testing.T) {
	for level, want := range map[uint32]uint64{protocol.Level4: 0x3e46642d9dba242a, protocol.Level5: 0x448825d83e6ab59c, protocol.Level6: 0x2e87a144b4dc9671} {
		if got := digestOfPlans(t, level); got != want && runtime.GOARCH == "amd64" {
			t.Errorf("the plans have the digest %#x, which differs from that of release %s", got, protocol.Release(level))
		}
	}
}

// digestOfPlans hashes the plans for clusters that cover the cases that the levels plan differently: missing zones,
// restarts, many and unequal cores, full disks and few shards.
func digestOfPlans(t *testing.T, level uint32) uint64 {
	plans := fnv.New64a()
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 4))
		draw := func() machine {
			return machine{[]string{"", "a", "b", "c"}[random.IntN(4)], 2 << random.IntN(4), 100 * gb}
		}
		initCmd := autoGroups(16 << random.IntN(4))
		initCmd.Level = level
		f := newFleet(t, initCmd, (10+random.Int64N(74))*gb, []machine{draw(), draw(), draw()})
		for range 5 {
			f.join(draw())
			silentNode := f.state.Nodes[random.IntN(len(f.state.Nodes))].ID
			for _, silent := range []time.Duration{0, time.Minute << random.IntN(5), 0} {
				f.silence(silent, func(n Node) bool { return n.ID == silentNode })
				f.settle()
			}
		}
		for _, d := range f.state.Decisions {
			for _, o := range d.Planned {
				fmt.Fprintln(plans, o.Body.Kind(), o.Body)
			}
		}
	}
	return plans.Sum64()
}
