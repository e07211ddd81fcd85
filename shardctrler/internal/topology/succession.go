package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/nodename"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file passes the name of a lost node on to another data directory, which needs feature level 8.
//
// Only the name passes. The successor has its own ID and no replica, so it never votes for what the lost disk has
// promised. The replaced node gets the name that package nodename forms, and stays a member of its groups, because its
// volume may merely be unmounted. Its record is removed when no group has a replica on it.
//
// The name passes only after replace-after, because otherwise each mistaken start or late mount would add a node and
// copy data to it. The price is that with three nodes, groups have two copies for that long.

// LostAt returns when a node will have been down for replace-after, and its maintenance will be over, in Unix
// milliseconds. The result isDown is false if the node is not down.
func LostAt(s *State, n Node) (at int64, isDown bool) {
	m, _ := Find(s.Maintenances, n.ID)
	return max(n.Since+ReplaceAfter(s.Policy).Milliseconds(), m.Until), n.State == shardmap.NodeDown
}

// isLost reports whether a node must give up its name if another one asks for it.
func isLost(s *State, n Node) bool {
	at, isDown := LostAt(s, n)
	return isDown && at <= s.Time && !s.Maintenances.Has(n.ID)
}

// nameGrant is the outcome of a node's request for its name.
type nameGrant struct {
	// name is the name under which the node is recorded.
	name string
	// replaced is the changed record of the node that gives the name up. Its ID is 0 if there is none.
	replaced Node
}

// grantName decides the name of a node that registers. The argument id is 0 for a new node.
func grantName(s *State, c Register, id raft.NodeID) (nameGrant, error) {
	holder, isTaken := s.byName(c.Name)
	// The function Rebuild adds nodes without their random IDs. Such a record belongs to the node with the same ID and
	// name.
	isRebuilt := s.Has(protocol.Level5) && holder.ID == c.Node && holder.RandomID == ""
	if !isTaken || holder.RandomID == c.RandomID || isRebuilt {
		return nameGrant{name: c.Name}, nil
	}
	refusal := &NameTakenError{Name: c.Name, Node: holder.ID}
	// A node that has registered under one name cannot claim another node's.
	own, _ := s.Node(id)
	ownName, _ := nodename.Original(own.Name, uint64(id))
	hasOtherName := own.RandomID != "" && ownName != c.Name
	if !s.Has(protocol.Level8) || hasOtherName {
		return nameGrant{}, refusal
	}
	if name, isFree := replacedName(s, c.Name, holder.ID); isFree && isLost(s, holder) {
		holder.Name = name
		return nameGrant{name: c.Name, replaced: holder}, nil
	}
	// A node with an ID may have replicas that groups need, so it is not kept out for its name.
	if name, isFree := replacedName(s, c.Name, id); isFree && id != 0 {
		return nameGrant{name: name}, nil
	}
	return nameGrant{}, refusal
}

// replacedName returns the changed name of a node, and false if another node was started with that name.
func replacedName(s *State, name string, id raft.NodeID) (changed string, isFree bool) {
	changed = nodename.Replaced(name, uint64(id))
	other, isTaken := s.byName(changed)
	return changed, !isTaken || other.ID == id
}

// renameReplaced stores the changed name of the node that gives its name to the node with the given ID.
func (g nameGrant) renameReplaced(d *draft, successor raft.NodeID) {
	if g.replaced.ID == 0 {
		return
	}
	d.putNode(g.replaced)
	d.addEvent("register", SubjectNode(g.replaced.ID), fmt.Sprintf("it has been down for replace-after, so node %d takes the name %q, and it is now called %q",
		successor, g.name, g.replaced.Name))
}

// TryRegister reports whether a registration at the time now would change anything, or why it would be refused. The
// time is in Unix milliseconds.
func TryRegister(s *State, c Register, now int64) (changes bool, err error) {
	d := newDraft(s, s.Applied+1, max(now, s.Time))
	_, err = d.register(c)
	return d.hasChanged(), err
}

// IsObsolete reports whether a node's record may be removed without an operator: another node has taken its name, it is
// down but not in maintenance, and no group has a replica on it. After a recovery, the groups must first have
// confirmed their members.
func IsObsolete(s *State, n Node) bool {
	if !s.Has(protocol.Level8) || n.State != shardmap.NodeDown || s.Maintenances.Has(n.ID) {
		return false
	}
	_, isReplaced := nodename.Original(n.Name, uint64(n.ID))
	isUnconfirmed := func(doubt Doubt) bool { return doubt.Members }
	return isReplaced && ReplicasAt(s, n.ID) == 0 && !slices.ContainsFunc(s.Doubts, isUnconfirmed)
}
