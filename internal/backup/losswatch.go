package backup

import (
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// LossWatch notices that a recovery has deleted keys in the cluster that a series of replayed clusters follows. Such a
// recovery always leaves a gap in the archive, so only a new replayed cluster can show it.
type LossWatch struct {
	// known has the losses of the previous replayed cluster. It is nil before the first one.
	known map[raft.GroupID]raft.Index
}

// Check must be called with each new replayed cluster. It warns of the losses that the previous one did not have.
func (w *LossWatch) Check(m *ReplayedCluster, logf func(format string, args ...any)) {
	losses := m.Losses()
	for _, id := range slices.Sorted(maps.Keys(losses)) {
		if w.known != nil && w.known[id] != losses[id] {
			logf("WARNING: a recovery has deleted keys in group %d of cluster %s, so this copy drops them too. "+
				"The file lost-keys on the recovered node names them, and the archive has them at a time before the recovery", id, m.Last.ClusterID)
		}
	}
	w.known = losses
}
