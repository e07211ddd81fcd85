package shardkv

import (
	"encoding/binary"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// testReplica is a replica that commits entries as soon as they are proposed.
type testReplica struct {
	replica *statestore.Replica
	machine *stateMachine
	index   raft.Index
	// floor is the Floor of the replica's raft.Membership. It is 0 unless the group was forced back into service after
	// losing its majority.
	floor raft.ReplicaID
}

func newTestReplica(t testing.TB, store *statestore.Store, group raft.GroupID, newMachine func(*statestore.Replica) multiraft.StateMachine) *testReplica {
	t.Helper()
	h := &testReplica{replica: store.Replica(raft.ReplicaKey{Group: group, Replica: 1})}
	h.machine = newMachine(h.replica).(*stateMachine)
	h.restart(t)
	return h
}

// newReplica returns a replica without a server.
func newReplica(t testing.TB) *testReplica {
	t.Helper()
	return newReplicaOn(t, statestore.OpenModel(statestore.NewModel(), nil))
}

func newReplicaOn(t testing.TB, store *statestore.Store) *testReplica {
	t.Helper()
	return newTestReplica(t, store, testGroup, func(*statestore.Replica) multiraft.StateMachine { return newStateMachine(testGroup) })
}

// restart makes the state machine rebuild its in-memory state from the store.
func (h *testReplica) restart(t testing.TB) {
	t.Helper()
	if err := h.machine.Restored(h.replica); err != nil {
		t.Fatalf("restoring the state machine failed: %v", err)
	}
}

// applyUnpublished applies commands as one entry and commits it, but does not call the machine's
// Committed.
func (h *testReplica) applyUnpublished(stamp int64, commands ...machine.Command) (answers []*machine.Answer, err error) {
	e := multiraft.Applied{Index: h.index + 1, Term: 1, Stamp: stamp, Floor: h.floor, Waited: true}
	for _, c := range commands {
		e.Commands = append(e.Commands, machine.EncodeCommand(c))
	}
	results := make([]any, len(commands))
	b := h.replica.NewBatch()
	if err := h.machine.Apply(b, e, results); err != nil {
		b.Close()
		return nil, err
	}
	h.machine.Finish(b)
	h.index++
	var members raft.Membership
	if h.floor != 0 {
		members = raft.Membership{Epoch: 2, Voters: []raft.Member{{Replica: 1, Node: selfNode}}, Floor: h.floor, Survivor: 1}
	}
	b.SetApplied(h.index, 1, members)
	for _, r := range results {
		answers = append(answers, r.(*machine.Answer))
	}
	return answers, b.Commit()
}

// apply applies and commits commands as one entry.
func (h *testReplica) apply(stamp int64, commands ...machine.Command) []*machine.Answer {
	answers, err := h.applyUnpublished(stamp, commands...)
	if err != nil {
		panic(err) // The caller may not have a testing.T.
	}
	h.machine.Committed(h.index)
	return answers
}

// assignShards gives the group shards 0 to n-1.
func (h *testReplica) assignShards(n int) {
	c := &machine.Birth{Generation: 1}
	for shard := range n {
		c.Shards = append(c.Shards, shardmap.ShardID(shard))
	}
	h.apply(startTimeMs, c)
}

// shard returns the stored record of a shard.
func (h *testReplica) shard(id shardmap.ShardID) machine.ShardRecord {
	view, err := h.replica.View()
	if err != nil {
		return machine.ShardRecord{}
	}
	defer view.Close()
	record, err := machine.ReadShard(view, id)
	if err != nil {
		panic(err)
	}
	return record
}

const (
	testGroup   raft.GroupID     = 7
	otherGroup                   = testGroup + 1
	movedShard  shardmap.ShardID = 0
	startTimeMs int64            = 1_800_000_000_000 // Unix milliseconds
)

// entryWithKind returns a copy of c with the given kind.
func entryWithKind(c machine.MoveEntry, kind machine.MoveKind) *machine.MoveEntry {
	c.Kind = kind
	return &c
}

// encodeRecord returns the stored record of a key that does not expire.
func encodeRecord(version uint64, value string) []byte {
	return append(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, version), 0), value...)
}

// The functions below build commands that tests apply without the server.

func plainWrite(shard shardmap.ShardID, ops ...machine.Op) *machine.Write {
	return &machine.Write{Shard: shard, Ops: ops}
}
func putOp(key, value string) machine.Op {
	return machine.Op{Kind: machine.OpPut, Key: []byte(key), Value: []byte(value)}
}
func deleteOp(key string) machine.Op { return machine.Op{Kind: machine.OpDelete, Key: []byte(key)} }
func getOp(key string) machine.Op    { return machine.Op{Kind: machine.OpGet, Key: []byte(key)} }
