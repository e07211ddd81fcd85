package shardctrler

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// trustState records whether this node's map may have come from a replica of the config group that has diverged.
type trustState struct {
	// isLost is true from a call of distrust until the map is replaced.
	isLost bool
	// distrustCount counts the calls of distrust.
	distrustCount uint64
}

func (s *MapSource) currentTrust() trustState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.trust
}

// distrust makes the next map from an up-to-date replica replace the current one. A merge would keep the wrong parts,
// because their revisions and generations need not be lower than the right ones.
func (s *MapSource) distrust() {
	s.mu.Lock()
	s.trust = trustState{isLost: true, distrustCount: s.trust.distrustCount + 1}
	s.mu.Unlock()
	s.changed.Fire()
}

// offerFresh merges m into the map, like the method offer. If the current map is distrusted, m replaces it instead.
// trustAtRequest is the trustState at the time when m was requested. A map that was requested before the distrust began
// is only merged.
func (s *MapSource) offerFresh(m *shardmap.Map, trustAtRequest trustState) bool {
	if !trustAtRequest.isLost || m == nil || !s.replace(m, trustAtRequest) {
		return s.offer(m)
	}
	s.logger.Info("replaced a shard map that came from a damaged replica of the config group", "revision", m.Revision)
	s.changed.Fire()
	return true
}

func (s *MapSource) replace(m *shardmap.Map, trustAtRequest trustState) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.trust != trustAtRequest || m.ClusterID != s.cluster {
		return false
	}
	s.users.Follow(s.earlierUsers.appliedTo(m))
	s.current.Store(m)
	s.history = mapcodec.History{}
	s.history.Add(m)
	s.trust.isLost = false
	return true
}

var errNotFresh = status.Error(codes.Unavailable, "this node has no up-to-date replica of the config group")

// checkOrigin returns an error if this node must not send its map to another node. trustAtStart is this node's
// trustState at the time when the other node began to watch. The code DataLoss tells the receiver to distrust the maps
// that it has received.
func (c *Controller) checkOrigin(r *flotillav1.WatchMapRequest, trustAtStart trustState) error {
	switch current := c.maps.currentTrust(); {
	case !r.Origin:
	case current.distrustCount != trustAtStart.distrustCount:
		return status.Error(codes.DataLoss, "this node's shard map came from a damaged replica of the config group")
	case current.isLost:
		return errNotFresh
	case r.OnlyFresh:
		if _, fresh := c.local(); !fresh {
			return errNotFresh
		}
	}
	return nil
}
