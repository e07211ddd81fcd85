package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// startAndReport starts nodes, and waits until the config group has seen their reports.
func (cl *world) startAndReport(nodes ...int) {
	for _, i := range nodes {
		cl.start(i)
	}
	time.Sleep(5 * time.Second)
}

func (cl *world) countEvents(kind string) (n int) {
	for _, e := range succeed(cl.ClusterClient(0).ListEvents(cl.t.Context(), &flotillav1.ListEventsRequest{Limit: 1000}))(cl.t).Events {
		if e.Kind == kind {
			n++
		}
	}
	return n
}

func TestProbationOfACrashingNode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.createCluster(4)
		cl.SetSetting("replace-after", "1m")
		const crashingNode = 1
		status := func() *flotillav1.NodeStatus {
			nodes, id := cl.Status().Nodes, cl.ID(crashingNode)
			return nodes[slices.IndexFunc(nodes, func(n *flotillav1.NodeStatus) bool { return n.Node.Id == id })]
		}
		onProbation := func() bool {
			return strings.Contains(strings.Join(cl.Status().Warnings, "\n"), "(n2) is on probation until") && status().Leaders == 0
		}
		for range 3 {
			cl.Kill(crashingNode)
			cl.startAndReport(crashingNode)
		}
		wait.For(t, "the node is on probation and leads nothing", onProbation)

		leader := cl.Leader(uint64(raft.ConfigGroup))
		cl.Kill(leader)
		time.Sleep(3 * time.Second)
		cl.startAndReport(leader)
		wait.For(t, "the same under another leader of the config group", onProbation)
		if status().Replicas == 0 {
			t.Fatal("the replicas were replaced before replace-after")
		}

		for range 2 {
			time.Sleep(20 * time.Second)
			cl.Kill(crashingNode)
			cl.startAndReport(crashingNode)
		}
		wait.For(t, "the replicas are replaced, although the node was never down for long", func() bool { return status().Replicas == 0 })
		if n := cl.countEvents("probation"); n != 1 {
			t.Errorf("%d probations began, want 1", n)
		}
	})
}

func TestNoProbationAfterRestartsAndPowerCuts(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.createClusterAs(3, cluster.Shape{Groups: 1})
		for range 3 {
			cl.Stop(1)
			cl.startAndReport(1)
		}
		for range 3 {
			for i := range 3 {
				cl.Kill(i)
			}
			cl.startAndReport(0, 1, 2)
		}
		cl.Settle()
		if failures, probations := cl.countEvents("node-failure"), cl.countEvents("probation"); failures != 9 || probations != 0 {
			t.Errorf("%d failures and %d probations, want 9 and 0", failures, probations)
		}
	})
}

func TestAFatalErrorCountsTowardProbation(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		n.fail(errors.New("the disk has failed"))
		<-n.Failed()
		n.stop()
		if got := cl.start(0).failures.Report(); len(got) != 1 {
			t.Errorf("the node reports the failures %v, want one", got)
		}
	})
}

func TestTheStatusSaysWhyANodeHasStopped(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.createCluster(3)[2]
		whyDown := func() (text string) {
			for _, c := range report.Judge(cl.Status(), time.Now()).ConcernsOfKind(concern.NodeDown) {
				text += c.Text
			}
			return text
		}
		for _, test := range []struct {
			err  error
			want string
		}{
			{raft.ErrConflictsCommitted, "follow docs/runbooks/diverged.md"},
			{errors.New("any other error"), "is down"},
			{syscall.EIO, "docs/runbooks/troubleshooting.md"},
		} {
			n.fail(fmt.Errorf("group 2: %w", test.err))
			<-n.Failed()
			n.stop()
			time.Sleep(time.Minute)
			if got := whyDown(); !strings.HasSuffix(got, test.want) {
				t.Errorf("after %q, the status says %q, want it to end with %q", test.err, got, test.want)
			}
			n = cl.start(n.index)
			wait.For(t, "the node is back", func() bool { return whyDown() == "" })
			time.Sleep(10 * time.Second)
		}
	})
}
