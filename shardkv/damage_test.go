package shardkv

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestAReplicaThatCannotBeRestoredIsHidden(t *testing.T) {
	s := NewServer(Options{
		Manual:    true,
		ClusterID: func() string { return "test" },
		Self:      func() raft.NodeID { return 1 },
		Shards:    func() int { return 1 },
		Address:   func(raft.NodeID) string { return "" },
		HasQuorum: func(raft.GroupID) bool { return true },
	})
	defer s.Close()
	key, model := raft.ReplicaKey{Group: 2, Replica: 1}, statestore.NewModel()
	model.Damage(key, nil, nil)
	state := statestore.OpenModel(model, nil).Replica(key)
	m := s.NewStateMachine(key.Group)(state)
	if err := m.Restored(state); !statestore.IsDamage(err) || s.group(key.Group) != nil {
		t.Fatalf("the replica is visible after Restored has returned %v", err)
	}
	if err := m.Restored(model.Inspect().Replica(key)); err != nil || s.group(key.Group) == nil {
		t.Fatalf("the replica is hidden after Restored has returned %v", err)
	}
}
