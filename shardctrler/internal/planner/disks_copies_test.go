package planner

import (
	"testing"
)

// What a learner has written is not the data of other programs. If it counted as that, the disk would seem too small for the
// replica, and the planner would drop the finished copy and begin it again.
func TestACopyThatFillsMostOfADiskIsKept(t *testing.T) {
	w := newPlainWorld(t, 1, "a", 1 /* replicas */, 4 /* groups */)
	w.hardware(1).Disk.Free, w.hardware(1).Disk.Total = 400*gb, 400*gb
	for i := range w.shardBytes {
		w.shardBytes[i] = 320 * gb / int64(len(w.shardBytes))
	}
	w.join(machine{"a", 4, 120 * gb})
	w.mustReachGoals()
	if w.copies.replicasCopied != 1 || w.usedBytes()[2] != 80*gb {
		t.Errorf("after %d copies, the new node has %d bytes; want one replica", w.copies.replicasCopied, w.usedBytes()[2])
	}
}
