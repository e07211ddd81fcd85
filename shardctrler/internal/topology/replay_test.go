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

// Plans at feature level 4 must not change, or the decisions that release 0.4.0 has recorded would not replay. The
// clusters cover the cases that level 5 plans differently: missing zones, restarts, unequal cores, full disks and
// few shards.
func TestPlansOfLevel4StayTheSame(t *testing.T) {
	plans := fnv.New64a()
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 4))
		draw := func() machine {
			return machine{[]string{"", "a", "b", "c"}[random.IntN(4)], 2 << random.IntN(4), 100 * gb}
		}
		initCmd := autoGroups(16 << random.IntN(4))
		initCmd.Level = protocol.Level4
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
	// The same test gives this digest at commit fb908509. Other processors may round differently.
	if got := plans.Sum64(); got != 0x3e46642d9dba242a && runtime.GOARCH == "amd64" {
		t.Errorf("the plans have the digest %#x, which differs from that of release 0.4.0", got)
	}
}
