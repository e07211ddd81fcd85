package gossip

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestAFailureIsKnownUntilTheNodeIsBack(t *testing.T) {
	t.Parallel()
	startNode := func(id raft.NodeID, seeds ...*Gossip) *Gossip {
		return start(t, string(rune('0'+id)), func(o *Options) {
			o.Meta.Node, o.Meta.ClusterID = id, "c"
			withSeeds(seeds...)(o)
		})
	}
	a := startNode(1)
	b := startNode(2, a)
	wait.For(t, "they meet", func() bool { return len(a.Members()) == 1 && len(b.Members()) == 1 })
	b.AnnounceFailure(7)
	stopOnce(b)
	wait.For(t, "the failure is known", func() bool { return a.Failures()[2] == 7 && len(a.Members()) == 0 })
	startNode(2, a)
	wait.For(t, "the failure is forgotten", func() bool { return len(a.Failures()) == 0 })
}

func TestANodeWithoutMembersAnnouncesItsFailure(t *testing.T) {
	t.Parallel()
	a := start(t, "1", func(o *Options) { o.Meta.Node, o.Meta.ClusterID = 1, "c" })
	b := start(t, "2", func(o *Options) { o.Meta.Node, o.Meta.ClusterID = 2, "c" })
	b.stop() // This ends its attempts to join.
	b.running.Wait()
	t.Cleanup(func() { b.Stop() })
	b.options.Remembered = func() []string { return []string{a.Addr()} }
	b.AnnounceFailure(7)
	wait.For(t, "the failure is known", func() bool { return a.Failures()[2] == 7 })
}

func TestFailuresThatAreIgnored(t *testing.T) {
	r := newMemberTable(Options{Meta: Meta{ClusterID: "c"}})
	r.put("2", Member{Meta: Meta{Node: 2, ClusterID: "c", Boot: 5}})
	r.noteFailure(failure{cause: 1, node: 2, boot: 4, clusterID: "c"})
	r.noteFailure(failure{cause: 1, node: 3, boot: 4, clusterID: "other"})
	if len(r.failures) != 0 {
		t.Errorf("got %v, want no failure of an earlier process or of another cluster", r.failures)
	}
	for node := range raft.NodeID(2 * failuresMax) {
		r.noteFailure(failure{cause: 1, node: node, boot: 5, clusterID: "c"})
	}
	if len(r.failures) != failuresMax {
		t.Errorf("%d failures are remembered, want %d", len(r.failures), failuresMax)
	}
}
