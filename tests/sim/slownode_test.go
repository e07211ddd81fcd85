package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
)

// TestASlowNodeLosesItsLeaderships slows down the leader of the config group, while clients work and all properties are
// checked.
func TestASlowNodeLosesItsLeaderships(t *testing.T) {
	for name, slowDown := range map[string]func(*growth, *node){"long links": delayLinks, "almost no CPU": starve} {
		t.Run(name, func(t *testing.T) {
			g := newGrowth(t, 1 /* seed */, 8 /* shards */)
			g.advance(15 * time.Second)
			n := g.nodes[slices.IndexFunc(g.nodes, (*node).leadsConfigGroup)]
			leads := func() bool {
				return slices.ContainsFunc(g.state().Groups, func(group ctrltest.Group) bool {
					leader, _, _ := n.host.Leader(group.ID)
					return leader.Node == n.id
				})
			}
			slowDown(g, n)
			g.advance(30 * time.Second)
			for second := range 130 {
				if second == 70 {
					g.network.extraDelay = nil
				}
				if leads() {
					t.Fatalf("after %d s, the node leads a group", 30+second)
				}
				g.advance(time.Second)
			}
			g.waitUntil("the node leads again", leads)
		})
	}
}

func delayLinks(g *growth, n *node) {
	g.network.extraDelay = func(d direction) time.Duration {
		if d.from == endpoint(n.num) || d.to == endpoint(n.num) {
			return 150 * time.Millisecond
		}
		return 0
	}
}

// starve lets a node run for only 10 of every 300 ms, until extraDelay is reset. Its messages wait, as in a socket.
func starve(g *growth, n *node) {
	g.network.extraDelay = func(d direction) time.Duration {
		if d.to == endpoint(n.num) {
			return max(0, n.pausedUntil-g.now)
		}
		return 0
	}
	var pause func()
	pause = func() {
		if g.network.extraDelay != nil {
			n.pause(290 * time.Millisecond)
			g.after(300*time.Millisecond, pause)
		}
	}
	pause()
}
