package node

import (
	"fmt"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestThePaceKnowsTheMachine(t *testing.T) {
	for _, n := range onLoopback(t).createClusterAs(2, cluster.Shape{Groups: 1}) {
		wait.For(t, "the node counts its neighbor", func() bool { return n.pacer.Machine().Nodes == 2 })
		for _, test := range []struct {
			options Options
			want    pace.Machine
		}{
			{Options{Cores: 4, SharedBy: 3}, pace.Machine{Cores: 4, Nodes: 3}},
			{Options{Cores: 4, Millicores: 500}, pace.Machine{Cores: 0.5, Nodes: 2}},
			{Options{Cores: 4, CPU: func() (int, int) { return 2, 8000 }}, pace.Machine{Cores: 2, Nodes: 2}},
		} {
			if got := (&Node{options: test.options, traffic: n.traffic}).machine(); got != test.want {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
		}
	}
}

// All requests go to the leader, so the followers know of them only from its pings.
func TestBackgroundWorkGetsWhatTheLeadersRequestsLeave(t *testing.T) {
	cl := onLoopback(t)
	cl.adjust = func(_ int, o *Options) { o.Cores = 2 }
	nodes := cl.createClusterAs(3, cluster.Shape{Groups: 1})
	kv := cl.Client(cl.LeaderOf("key"))
	succeed(kv.Put(t.Context(), "key", make([]byte, 1<<19)))(t)
	var absent []string
	for i := range 500 {
		absent = append(absent, fmt.Sprint("{key}", i))
	}
	for name, keys := range map[string][]string{"large values": {"key"}, "reads of many keys": absent} {
		for _, n := range nodes {
			wait.For(t, "a few requests leave a floor, which the planner does not see", func() bool {
				succeed(kv.Incr(t.Context(), "counter", 1))(t)
				report := succeed(n.ctrl.GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest)))(t)
				reported := pace.Rate(report.BackgroundLimit)
				return reported > 0 && n.pacer.Stats().Limit > 3*reported
			})
		}
		for _, n := range nodes {
			wait.For(t, name+" leave none", func() bool {
				for range 20 {
					succeed(kv.MultiGet(t.Context(), keys))(t)
				}
				stats := n.pacer.Stats()
				return stats.Limit > 0 && stats.Limit == stats.MovesLimit
			})
		}
	}
}
