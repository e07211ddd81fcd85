package shardctrler

import (
	"context"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// earlierUsers are the user accounts that a node had stored before the config group (the cluster's metadata group) was
// recovered from a single replica. That replica may have missed changes, such as a revoked password, so the node sends its
// accounts to the leader when it registers. Until the leader answers, the node checks clients against these accounts instead
// of those in new shard maps, and keeps them on its disk. The rest of each map takes effect at once.
type earlierUsers struct {
	// access is nil unless this is the node's first start after a recovery. It is never modified.
	access *shardmap.Access
	// answered is closed by markAnswered. Both are nil if the field access is.
	answered     chan struct{}
	markAnswered func()
}

// OldestUsersRevision is a revision of the users that never counts as newer than the recovered one. Zero cannot serve for
// that, because it means that a map has no users.
const OldestUsersRevision = 1

// earlierUsersOf returns the earlier users in a node's stored map. A recovery sets the revision of that map to 0.
func earlierUsersOf(stored *shardmap.Map) earlierUsers {
	if stored.Revision != 0 || stored.Access.Revision <= OldestUsersRevision || stored.Level < protocol.Level9 {
		return earlierUsers{}
	}
	answered := make(chan struct{})
	return earlierUsers{access: &stored.Access, answered: answered, markAnswered: sync.OnceFunc(func() { close(answered) })}
}

// arePending reports whether the node has earlier users, and the config group has not answered yet.
func (e earlierUsers) arePending() bool {
	select {
	case <-e.answered:
		return false
	default:
		return e.access != nil
	}
}

// awaitAnswer waits while the users are pending. It returns false if ctx ends first.
func (e earlierUsers) awaitAnswer(ctx context.Context) bool {
	if e.access != nil {
		select {
		case <-e.answered:
		case <-ctx.Done():
		}
	}
	return !e.arePending()
}

// appliedTo returns m with the users by which the node must check its clients.
func (e earlierUsers) appliedTo(m *shardmap.Map) *shardmap.Map {
	if !e.arePending() {
		return m
	}
	withEarlier := *m
	withEarlier.Access = *e.access
	withEarlier.Access.Nodes = m.Access.Nodes
	return &withEarlier
}

// toWire returns the users for a registration, or nil.
func (e earlierUsers) toWire() *flotillav1.Users {
	if e.access == nil {
		return nil
	}
	return mapcodec.EncodeUsers(e.access)
}

// areCoveredBy reports whether the cluster has got these users, or newer ones.
func (e earlierUsers) areCoveredBy(answer *flotillav1.RegisterResponse) bool {
	return e.access != nil && e.access.Revision <= answer.GetRecoveredUsersRevision()
}

// dropEarlierUsers makes the node check its clients by the users of its map again.
func (s *MapSource) dropEarlierUsers() {
	if !s.earlierUsers.arePending() {
		return
	}
	s.mu.Lock()
	s.earlierUsers.markAnswered()
	if m := s.Current(); m != nil {
		s.users.Follow(m)
	}
	s.mu.Unlock()
	s.changed.Fire()
}

// recoverUsers applies the earlier users of a registered node at the leader, if they are newer than the recovered ones.
func recoverUsers(ctx context.Context, c *Controller, s *topology.State, node raft.NodeID, r *flotillav1.RegisterRequest) error {
	a := mapcodec.DecodeUsers(r.GetUsersBeforeRecovery())
	command := topology.RecoverUsers{Node: node, Revision: a.Revision, Enforced: a.Enforced, Users: a.Users, FormerUsers: a.FormerUsers}
	// A new node has known no users.
	if isSurvivor := r.GetClusterId() == s.ClusterID && r.GetNodeId() != 0; !isSurvivor || !command.Changes(s) {
		return nil
	}
	_, err := c.propose(ctx, command)
	return err
}
