package shardctrler

import (
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// stallWarnings returns the warnings about stalls in a node's status, one on each line.
func stallWarnings(t *testing.T, n *fakeNode) string {
	t.Helper()
	s, err := n.controller().GetStatus(t.Context(), new(flotillav1.GetStatusRequest))
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, c := range s.GetHealth().GetConcerns() {
		if concern.Kind(c.Kind) == concern.Stalled && !c.Problem {
			lines = append(lines, c.Text)
		}
	}
	return strings.Join(lines, "\n")
}

// The injected fault of the planner is that it names a node twice whenever it changes the members of a data group.
func TestAnInvalidOperationIsRetriedRarelyAndReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "z")
		for _, name := range []string{"b", "c", "d"} {
			f.add(name, "z")
		}
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 4 /* groups */))
		waitSettled(t, f, 30*time.Second, 4 /* nodes */, 4 /* groups */, 16 /* shards */, 3 /* voters */)
		const spoiledMax = 30
		spoiled := 0
		f.mu.Lock()
		f.spoil = func(encoded []byte) []byte {
			command, _ := topology.DecodeCommand(encoded)
			plan, _ := command.(topology.Commit)
			isSpoiled := false
			for i, o := range plan.Operations {
				if change, isChange := o.Body.(topology.ChangeMembership); isChange && change.Group != raft.ConfigGroup {
					change.Members = append(change.Members, change.Members[0])
					plan.Operations[i].Body, isSpoiled = change, true
				}
			}
			// Without a pause between proposals, virtual time would stand still until the fault ends.
			if !isSpoiled || spoiled > spoiledMax {
				return encoded
			}
			spoiled++
			return topology.EncodeCommand(plan)
		}
		f.mu.Unlock()
		drain := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: 4}}
		if _, err := a.controller().ChangeCluster(t.Context(), drain); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the status warns", 10*time.Second, func() bool {
			return strings.Contains(stallWarnings(t, a), "refuses the planner's operation change-membership as invalid")
		})
		queue, err := NewCopiesServer(a.controller()).ListCopies(t.Context(), new(flotillav1.ListCopiesRequest))
		if err != nil || queue.Replicas.Running > 0 || queue.Replicas.Waiting == 0 {
			t.Errorf("got the queue %v (error %v), want only waiting copies", queue, err)
		}

		time.Sleep(planner.StallAfter + 5*time.Second)
		lines := strings.Split(stallWarnings(t, a), "\n")
		isAboutDrain := func(line string) bool {
			return strings.HasPrefix(line, "the drain of") && strings.Contains(line, "refuses")
		}
		if !slices.ContainsFunc(lines, isAboutDrain) {
			t.Errorf("got the warnings %q, want one about the drain", lines)
		}
		f.mu.Lock()
		if spoiled > spoiledMax {
			t.Errorf("the invalid operations were proposed %d times, want at most %d", spoiled, spoiledMax)
		}
		f.spoil = nil
		f.mu.Unlock()
		waitFor(t, "the drain ends", 2*refusalPauseMax, func() bool {
			return topology.ReplicasAt(a.machine.State(), 4) == 0 && stallWarnings(t, a) == ""
		})
	})
}
