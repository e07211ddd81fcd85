package shardctrler

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// trust records whether this node's map may have come from a replica of the config group that has diverged.
type trust struct {
	// lost is true from a call of distrust until the map is replaced.
	lost bool
	// distrustCount counts the calls of distrust.
	distrustCount uint64
}

func (s *MapSource) currentTrust() trust {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.trust
}

// distrust makes the next map from an up-to-date replica replace the current one. A merge would keep the wrong parts,
// because their revisions and generations need not be lower than the right ones.
func (s *MapSource) distrust() {
	s.mu.Lock()
	s.trust = trust{lost: true, distrustCount: s.trust.distrustCount + 1}
	s.mu.Unlock()
	s.changed.fire()
}

// offerFresh merges m into the map, like the method offer. If the current map is distrusted, m replaces it instead.
// atRequest is the trust at the time when m was requested.
func (s *MapSource) offerFresh(m *shardmap.Map, atRequest trust) bool {
	if !atRequest.lost || m == nil || !s.replace(m, atRequest) {
		return s.offer(m)
	}
	s.logger.Info("replaced a shard map that came from a damaged replica of the config group", "revision", m.Revision)
	s.changed.fire()
	return true
}

func (s *MapSource) replace(m *shardmap.Map, atRequest trust) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.trust != atRequest || m.ClusterID != s.cluster {
		return false
	}
	s.users.Follow(m)
	s.current = m
	s.history = mapcodec.History{}
	s.history.Add(m)
	s.trust.lost = false
	return true
}

var errNotFresh = status.Error(codes.Unavailable, "this node has no up-to-date replica of the config group")

// checkOrigin returns an error if this node must not send its map to another node. atStart is the trust at the time
// when that node began to watch. The code DataLoss tells the receiver to distrust the maps that it has received.
func (c *Controller) checkOrigin(r *flotillav1.WatchMapRequest, atStart trust) error {
	switch current := c.maps.currentTrust(); {
	case !r.Origin:
	case current.distrustCount != atStart.distrustCount:
		return status.Error(codes.DataLoss, "this node's shard map came from a damaged replica of the config group")
	case current.lost:
		return errNotFresh
	case r.OnlyFresh:
		if _, fresh := c.local(); !fresh {
			return errNotFresh
		}
	}
	return nil
}
