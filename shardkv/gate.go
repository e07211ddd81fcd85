package shardkv

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A group's feature level is the version of the log commands that it may use. A group serves only from the level
// protocol.Serving on. Below that it refuses requests, watches, shard transfers and backups, and proposes only the entries
// that lead to that level. So no other code of this package knows the lower levels.
//
// This is not only for old data. The log of each new group begins at level 1, and a recovery may return to an old state.

// errBelowServing means that a group has not reached protocol.Serving yet.
var errBelowServing = fmt.Errorf("%w: the group is being raised to feature level %d", multiraft.ErrBusy, protocol.Serving)

// isBelowServing reports whether this replica must not serve yet.
func (g *group) isBelowServing() bool { return g.machine.level.Load() < protocol.Serving }

// refuseBelowServing returns a refusal if this replica must not serve yet. A follower names its leader, because it may
// only lag behind.
func (g *group) refuseBelowServing() *flotillav1.Response {
	switch {
	case !g.isBelowServing():
		return nil
	case !g.leads():
		return g.failure(multiraft.ErrNotLeader)
	}
	return g.failure(errBelowServing)
}

// gatedHost keeps the entries of a serving group out of the log of one that does not serve yet.
type gatedHost struct {
	Host
	level func(raft.GroupID) uint32
}

// Propose implements Host.
func (h gatedHost) Propose(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	if h.admits(g, encoded, done) {
		h.Host.Propose(g, encoded, done)
	}
}

// ProposeUrgent implements Host.
func (h gatedHost) ProposeUrgent(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	if h.admits(g, encoded, done) {
		h.Host.ProposeUrgent(g, encoded, done)
	}
}

// admits calls done if it returns false.
func (h gatedHost) admits(g raft.GroupID, encoded []byte, done func(multiraft.Result)) bool {
	if h.level(g) >= protocol.Serving {
		return true
	}
	switch c, _ := machine.DecodeCommand(encoded, nil); c.(type) {
	case *machine.RaiseLevel, *machine.Birth, machine.TimeOnly:
		return true
	}
	err := errBelowServing
	if _, _, hasLeader := h.Leader(g); !hasLeader {
		err = multiraft.ErrNotLeader
	}
	done(multiraft.Result{Err: err})
	return false
}
