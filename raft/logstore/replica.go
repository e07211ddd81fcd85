package logstore

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
	"github.com/flotilla-kv/flotilla/raft"
)

// Record describes a replica that exists on this node.
type Record struct {
	ID raft.ReplicaKey
	// First is the group's first membership if the replica was created together
	// with the group. Otherwise its Epoch is 0.
	First raft.Membership
	// Suspect is true if the replica's log may have lost entries; see Store.ClearSuspect.
	Suspect bool
	// Lost is true if it is unknown how the replica has voted, so that it must not
	// run again; see Store.Lost.
	Lost bool
}

// Identity identifies the node. It is stored as JSON.
type Identity struct {
	ClusterID string
	Node      raft.NodeID
	// RandomID identifies the data directory, even before the node has a NodeID.
	RandomID string
	nodeIdentity
}

// nodeIdentity has the fields that only Flotilla's own nodes and package rsm use. They are no part of the API.
type nodeIdentity struct {
	Name string
	// LastNodes is the last known node table, encoded by the caller.
	LastNodes []byte
	// Before lists the cluster's earlier IDs. The cluster gets a new ID whenever
	// the config group is recovered.
	Before []string `json:",omitempty"`
	// Recovery is set if this node has recovered the config group from its
	// replica.
	Recovery *nodeinfo.Recovery `json:",omitempty"`
	// Archives lists the cluster's archives that have reported to this node.
	Archives []nodeinfo.Archive `json:",omitempty"`
	// Roster is used by nodes of package rsm, which store here what they know
	// about their cluster, in their own encoding.
	Roster []byte `json:",omitempty"`
}

// Identity returns the identity, or false if it was never set.
func (s *Store) Identity() (Identity, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.identity, s.hasIdentity
}

// SetIdentity durably replaces the identity.
func (s *Store) SetIdentity(identity Identity) error {
	return s.change(func(*turn) error {
		s.frame.add(recordIdentity, encodeIdentity(identity))
		s.mu.Lock()
		defer s.mu.Unlock()
		s.identity = identity
		s.hasIdentity = true
		return nil
	})
}

// Create durably creates a replica. It must be called before the replica starts.
// The argument first is the group's first membership if the replica is created with a new
// group; with Epoch 0 the replica starts empty. Creating a replica that exists
// has no effect.
//
// Create returns ErrOldReplica if the id is not higher than all earlier ids of
// the group, because a replica that has lost its log must not come back. It
// returns ErrVotesLost if the node no longer knows which replicas it had.
func (s *Store) Create(id raft.ReplicaKey, first raft.Membership) error {
	if _, exists := s.group(id); s.lost && !exists {
		return fmt.Errorf("create replica %d of group %d: %w", id.Replica, id.Group, ErrVotesLost)
	}
	return s.change(func(t *turn) error {
		if _, exists := s.group(id); exists {
			return nil
		}
		if highest := s.highest[id.Group]; id.Replica <= highest {
			return fmt.Errorf("create replica %d of group %d, which had %d: %w", id.Replica, id.Group, highest, ErrOldReplica)
		}
		s.create(t, id, first)
		return nil
	})
}

func (s *Store) create(t *turn, id raft.ReplicaKey, first raft.Membership) {
	record := Record{ID: id, First: first}
	s.frame.add(recordReplica, encodeID(id), encodeReplica(record))
	t.votes = append(t.votes, voteRecord{seq: t.seq, kind: voteCreated, id: id, payload: first.Encode()})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.groups[id] = &group{id: id, record: record}
	s.highest[id.Group] = max(s.highest[id.Group], id.Replica)
}

// Highest returns the highest id that a replica of the group has ever had here, or 0.
func (s *Store) Highest(group raft.GroupID) raft.ReplicaID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.highest[group]
}

// Replace removes a replica and creates another one of the same group, in one durable step. Unlike Create, it accepts a
// lower id. So the caller must be sure that no replica with that id has ever voted or acknowledged entries on this
// node.
func (s *Store) Replace(old raft.ReplicaKey, replica raft.ReplicaID, first raft.Membership) error {
	id := raft.ReplicaKey{Group: old.Group, Replica: replica}
	return s.change(func(t *turn) error {
		g, exists := s.group(old)
		_, newExists := s.group(id)
		var err error
		switch {
		case s.lost:
			err = ErrVotesLost
		case !exists:
			err = ErrNoReplica
		case newExists:
			err = ErrOldReplica
		default:
			s.remove(t, g)
			s.create(t, id, first)
			return nil
		}
		return fmt.Errorf("replace replica %d of group %d by %d: %w", old.Replica, old.Group, replica, err)
	})
}

// Remove durably deletes the replica's log and record. Its id cannot be used
// again. Removing a replica that does not exist has no effect.
func (s *Store) Remove(id raft.ReplicaKey) error {
	return s.change(func(t *turn) error {
		if g, exists := s.group(id); exists {
			s.remove(t, g)
		}
		return nil
	})
}

func (s *Store) remove(t *turn, g *group) {
	id := g.id
	g.mu.Lock()
	defer g.mu.Unlock()
	s.frame.add(recordRemoved, encodeID(id))
	t.votes = append(t.votes, voteRecord{seq: t.seq, kind: voteRemoved, id: id})
	s.tails.release(g.reset(raft.SnapshotMark{Index: g.last, Term: g.lastTerm}))
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.groups, id)
}

// Replicas returns the existing replicas, sorted by id.
func (s *Store) Replicas() []Record {
	var records []Record
	for _, g := range s.allGroups() {
		g.mu.RLock()
		record := g.record
		g.mu.RUnlock()
		record.Lost = s.lost
		records = append(records, record)
	}
	slices.SortFunc(records, compareRecords)
	return records
}

func compareRecords(a, b Record) int {
	return cmp.Or(cmp.Compare(a.ID.Group, b.ID.Group), cmp.Compare(a.ID.Replica, b.ID.Replica))
}

// MarkSuspect durably marks all replicas as suspect. Open does this itself when
// it detects a cut log. The method is for callers with other evidence, such as a
// state machine that is ahead of the log.
func (s *Store) MarkSuspect() error {
	return s.change(func(*turn) error {
		for _, g := range s.allGroups() {
			s.setSuspect(g, true)
		}
		return nil
	})
}

// ClearSuspect durably records that a leader has brought the replica up to date.
func (s *Store) ClearSuspect(id raft.ReplicaKey) error {
	return s.change(func(*turn) error {
		g, exists := s.group(id)
		if !exists {
			return fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrNoReplica)
		}
		s.setSuspect(g, false)
		return nil
	})
}

func (s *Store) setSuspect(g *group, suspect bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.record.Suspect = suspect
	s.frame.add(recordReplica, encodeID(g.id), encodeReplica(g.record))
}

// controlBytes is the size with which a metadata change counts towards the limits of the queue and the frame.
const controlBytes = 1 << 10

// change runs the function control on the writer's goroutine, as part of its next batch of writes (a turn), and waits until
// that is durable. If control returns an error, it has changed nothing.
func (s *Store) change(control func(*turn) error) error {
	return s.changeWithin(context.Background(), control)
}

// changeWithin is like change, but stops waiting when ctx ends. The function control may still run afterwards.
func (s *Store) changeWithin(ctx context.Context, control func(*turn) error) error {
	result := make(chan error, 1)
	if err := s.queue.push(request{control: control, bytes: controlBytes, done: func(err error) { result <- err }}); err != nil {
		return err
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
