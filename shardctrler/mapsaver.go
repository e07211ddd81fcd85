package shardctrler

import (
	"context"
	"log/slog"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These constants limit how often changes that are not urgent are saved, so that a node of a large cluster writes no
// more bytes for its map than a node of a small one.
const (
	saveEvery          = 5 * time.Second
	saveBytesPerSecond = 4 << 10
)

// mapSaver saves the map for the next start of the node.
type mapSaver struct {
	save   func([]byte) error
	logger *slog.Logger

	// usersRevision is the revision of the users (Map.Access.Revision) in the map that was last saved. It is updated
	// even if saving failed.
	usersRevision atomic.Uint64
	// saved fires after each attempt to save.
	saved wakeup.Broadcast

	lastSaved *shardmap.Map
	// nextSaveAt is the earliest time at which a change that is not urgent is saved.
	nextSaveAt time.Time
}

// run saves the maps of a source until ctx ends, and then saves the final map.
func (s *mapSaver) run(ctx context.Context, source *MapSource) {
	for ctx.Err() == nil {
		changed := source.Changed()
		sleep(ctx, s.maybeSave(time.Now(), source.Current(), source.view.self()), changed)
	}
	s.maybeSave(s.nextSaveAt, source.Current(), source.view.self())
}

// maybeSave saves m if a save is due. It returns how long the caller can wait if the map does not change.
func (s *mapSaver) maybeSave(now time.Time, m *shardmap.Map, self raft.NodeID) (wait time.Duration) {
	if m == nil || m == s.lastSaved {
		return time.Hour
	}
	if now.Before(s.nextSaveAt) && !isUrgent(s.lastSaved, m, self) {
		return s.nextSaveAt.Sub(now)
	}
	b, err := EncodeMap(m)
	if err == nil && s.save != nil {
		err = s.save(b)
	}
	if err != nil {
		s.logger.Warn("cannot save the shard map for the next start", "error", err)
	}
	s.lastSaved = m
	s.nextSaveAt = now.Add(max(saveEvery, time.Duration(len(b))*time.Second/saveBytesPerSecond))
	s.usersRevision.Store(m.Access.Revision)
	s.saved.Fire()
	return time.Hour
}

// isUrgent reports whether the change from the old map to m must be saved at once. That is so if it changes something
// that a restarted node needs before it can fetch a newer map: the cluster ID, the feature level, the users, the
// settings, a pause, the addresses of nodes, or the members of the config group and of the node's own groups.
func isUrgent(old, m *shardmap.Map, self raft.NodeID) bool {
	sameNode := func(a, b shardmap.Node) bool {
		a.State = b.State
		return a == b
	}
	sameMembers := func(a, b shardmap.Group) bool { return a.ID == b.ID && slices.Equal(a.Members, b.Members) }
	if m.Holds.Pause.IsOn() && !reflect.DeepEqual(old.Holds, m.Holds) {
		return true
	}
	return old.ClusterID != m.ClusterID || old.Level != m.Level || old.ClusterName != m.ClusterName ||
		old.RightsTimeout != m.RightsTimeout || old.MasterName != m.MasterName || old.VerifyEvery != m.VerifyEvery ||
		old.KeyspaceEvents != m.KeyspaceEvents ||
		!old.Access.Equal(&m.Access) ||
		!slices.EqualFunc(old.Nodes, m.Nodes, sameNode) ||
		!slices.EqualFunc(neededGroups(old, self), neededGroups(m, self), sameMembers)
}

// neededGroups returns the config group, and the groups with a replica on a node.
func neededGroups(m *shardmap.Map, node raft.NodeID) (groups []shardmap.Group) {
	for _, g := range m.Groups {
		if g.ID == raft.ConfigGroup || slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == node }) {
			groups = append(groups, g)
		}
	}
	return groups
}
