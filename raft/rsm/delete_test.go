package rsm

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestADecisionShutsOutRelease040 checks that release 0.4.0 refuses a directory once it has recorded a deletion. That
// release would ignore the deletion.
func TestADecisionShutsOutRelease040(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		// wantAccepted checks whether release 0.4.0 would accept the directories of both nodes.
		wantAccepted := func(want bool) {
			t.Helper()
			for _, node := range []raft.NodeID{1, 2} {
				id, _ := w.node(node).stores.log.Identity()
				// Release 0.4.0 accepts a directory only if this field has 8 bytes.
				if got := len(id.LastNodes) == 8; got != want {
					t.Fatalf("0.4.0 accepts the directory of node %d: got %t, want %t", node, got, want)
				}
			}
		}
		w.startOnlyMember()
		wantAccepted(true)
		w.must(w.groupAt(2).Delete(w.timeout(time.Minute)))
		wantAccepted(false)
		w.kill(1)
		w.groups = 0 // Start without opening the deleted group.
		w.start(1)
		wantAccepted(false)
	})
}

func TestADeletedIDIsRefusedWithOtherFounders(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startOnlyMember()
		w.must(w.groupAt(2).Delete(w.timeout(time.Minute)))
		w.founders = []raft.NodeID{1, 2, 3}
		for _, node := range []raft.NodeID{1, 2} {
			_, err := w.node(node).Group(1, w.founders, counters)
			wantError(t, err, "", ErrDeleted)
		}

		w.isolate(3) // This node learns of the deletion only after it has opened the group.
		w.start(3)
		w.net.HealAll()
		w.wantProblem(3, greetingWait, "a new group needs a new id")
		w.kill(3)
		w.start(3) // The start must succeed, because an existing replica may belong to a second group that works.
	})
}
