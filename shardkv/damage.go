package shardkv

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/integrity"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// ShardsIn returns, in ascending order, the shards whose keys are stored in the range [lo, hi) of this node's replica of
// a group. A nil bound means no bound. hasOtherRecords is true if the range also covers the group's own
// records, such as sessions, locks and the index of expiries.
//
// ShardsIn does not read the store, so it works for an unreadable range. It may name a shard that has no keys.
func (s *Server) ShardsIn(group raft.GroupID, lo, hi []byte) (shards []shardmap.ShardID, hasOtherRecords bool) {
	for shard := range shardmap.ShardID(s.options.Shards()) {
		if machine.CoversKeysOf(shard, lo, hi) && s.hasCopy(group, shard) {
			shards = append(shards, shard)
		}
	}
	return shards, !machine.CoversOnlyKeys(lo, hi)
}

// Dispensable implements multiraft.ReplicaSpec.Dispensable. It reports whether a range holds only the keys that clients
// have stored. A group can go on after losing those, but not after losing its own records.
func Dispensable(keys statestore.KeyRange) bool { return machine.CoversOnlyKeys(keys.Lo, keys.Hi) }

// hasCopy reports whether a group stores a shard. If this node has no replica of the group, or that replica has halted,
// the shard map decides.
func (s *Server) hasCopy(id raft.GroupID, shard shardmap.ShardID) bool {
	if g := s.group(id); g != nil {
		shardState, _, _, known := g.machine.owned.current(shard)
		return known && shardState.state != machine.ShardAbsent
	}
	return s.options.Owner == nil || s.options.Owner(shard) == id
}

// Halted reports whether this node has a replica of a group that serves nothing until it is repaired.
func (s *Server) Halted(id raft.GroupID) bool {
	g, ok := s.groups.Load(id)
	return ok && g.(*group).machine.halted()
}

// HaltedAt returns the background work at which a replica has halted with err, such as "the expiry of a key in shard 3".
// It returns "" for any other error; see multiraft.GroupStatus.HaltErr.
func HaltedAt(err error) string {
	if failure, isBackground := errors.AsType[*machine.BackgroundError](err); isBackground {
		return failure.Work
	}
	return ""
}

// view returns a view of the replica, or ErrDamaged if the replica has halted since the request was admitted.
func (g *group) view() (*statestore.View, error) {
	if g.machine.halted() {
		return nil, multiraft.ErrDamaged
	}
	return g.replica.View()
}

// scanView is like view, for work that reads much data once.
func (g *group) scanView() (*statestore.View, error) {
	if g.machine.halted() {
		return nil, multiraft.ErrDamaged
	}
	return g.replica.ScanView()
}

// noReplica returns the response to a request for which Server.group has returned nil.
func (s *Server) noReplica(id uint64) *flotillav1.Response {
	if s.Halted(raft.GroupID(id)) {
		return s.haltedReplica(raft.GroupID(id))
	}
	return notHere(id)
}

func (s *Server) haltedReplica(id raft.GroupID) *flotillav1.Response {
	return damaged(s, id, "the replica of group %d on node %d waits for a repair", id, s.options.Self())
}

// damaged refuses a request that another replica of the group, or this one after its repair, may be able to answer.
func damaged(s *Server, id raft.GroupID, format string, args ...any) *flotillav1.Response {
	r := unavailable(protocol.DamagedPrefix + fmt.Sprintf(format, args...) + "; see flotilla status")
	r.Refusal = &flotillav1.RefusalDetail{Kind: refusals.Damaged, NodeId: uint64(s.options.Self()), Group: uint64(id)}
	return r
}

// refuseUnreadable keeps a write out of the log if the leader cannot read one of its keys. The write would halt each
// replica with that damage, and if all have it, the group's other keys would be unavailable too. In a frame, only the
// commands with such keys are skipped.
func (g *group) refuseUnreadable(r *requests.Request) *flotillav1.Response {
	if raft.Damage(g.machine.damage.Load()) == raft.Whole || !r.MayChange() || !g.leads() {
		return nil
	}
	checker := unreadableKeys{group: g, ranges: g.replica.Unreadable()}
	var usesUnreadable bool
	switch {
	case r.Frame != nil:
		checker.skipInFrame(r)
	case r.Program != nil:
		usesUnreadable = slices.ContainsFunc(r.Program.Keys, checker.isUnreadable)
	case r.Txn != nil:
		usesUnreadable = slices.ContainsFunc(r.Txn.Parts(), checker.anyUsedBy)
	case r.Write != nil:
		usesUnreadable = checker.anyUsedBy(machine.TxnPart{Compares: r.Write.Compares, Ops: r.Write.Ops, Otherwise: r.Write.Otherwise})
	}
	if usesUnreadable {
		return damaged(g.server, g.id, "a key in group %d cannot be read on node %d", g.id, g.server.options.Self())
	}
	return nil
}

// unreadableKeys finds out which keys a damaged replica cannot read.
type unreadableKeys struct {
	group  *group
	ranges []statestore.KeyRange
}

func (u unreadableKeys) isUnreadable(key []byte) bool {
	shard := u.group.server.shardOf(key)
	shardState, _, _, _ := u.group.machine.owned.current(shard)
	storedKey := machine.AppendValueKey(nil, shard, shardState.incarnation, key)
	contains := func(r statestore.KeyRange) bool {
		return bytes.Compare(r.Lo, storedKey) <= 0 && (r.Hi == nil || bytes.Compare(storedKey, r.Hi) < 0)
	}
	if len(key) == 0 {
		return false
	}
	if u.hasUnreadablePage(shard, shardState.incarnation, key) {
		return true
	}
	if len(u.ranges) > 0 && !slices.ContainsFunc(u.ranges, contains) {
		return false
	}
	_, _, err := u.group.replica.Get(storedKey) // Try the read, because a damaged range may contain readable keys, and some damage may not be located yet.
	return statestore.IsDamage(err)
}

// hasUnreadablePage reports whether a page of a key's value is in a damaged block. After a write has replaced or
// deleted the value, the state machine reads all its pages to remove them.
func (u unreadableKeys) hasUnreadablePage(shard shardmap.ShardID, inc machine.Incarnation, key []byte) bool {
	overlaps := func(firstID, lastID uint64) (shared []statestore.KeyRange) {
		pages := statestore.KeyRange{
			Lo: machine.AppendValueKey(nil, shard, inc, keyname.Page(key, firstID, 0)),
			Hi: machine.AppendValueKey(nil, shard, inc, keyname.Page(key, lastID, math.MaxUint32)),
		}
		for _, r := range u.ranges {
			if part, exists := integrity.Intersect(pages, r); exists {
				shared = append(shared, part)
			}
		}
		return shared
	}
	if len(overlaps(0, math.MaxUint64)) == 0 {
		return false
	}
	value, _, _ := u.group.replica.Get(machine.AppendValueKey(nil, shard, inc, key))
	record, _ := machine.DecodeRecord(value) // An absent or unreadable key has no pages that could be found.
	root := integrity.StoredOf(record)
	return root.PagesID() != 0 && len(overlaps(root.PagesID(), root.PagesID())) > 0
}

// anyUsedBy takes each range for unreadable. Only reading all of it would tell.
func (u unreadableKeys) anyUsedBy(p machine.TxnPart) bool {
	usesUnreadable := func(o machine.Op) bool { return u.isUnreadable(o.Key) }
	return slices.ContainsFunc(p.Ops, usesUnreadable) || slices.ContainsFunc(p.Otherwise, usesUnreadable) ||
		slices.ContainsFunc(p.Compares, func(c machine.Compare) bool { return c.Span != nil || u.isUnreadable(c.Key) })
}

func (u unreadableKeys) skipInFrame(r *requests.Request) {
	if p := r.Program; p != nil {
		for i := range p.Parts {
			p.Parts[i].Skipped = p.Parts[i].Skipped || slices.ContainsFunc(p.Parts[i].Keys, u.isUnreadable)
		}
		return
	}
	w := r.Frame.Write
	w.Commands = bytes.Clone(w.Commands) // The client may send the frame again.
	for _, c := range frame.Commands(w.Commands) {
		if ops, _ := machine.AppendOps(nil, c); u.anyUsedBy(machine.TxnPart{Ops: ops}) {
			c.Skip()
		}
	}
}
