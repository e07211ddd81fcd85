package shardkv

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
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

func TestShardsIn(t *testing.T) {
	s := &Server{options: Options{
		Shards: func() int { return 6 },
		Owner:  func(shard shardmap.ShardID) raft.GroupID { return raft.GroupID(2 + shard%2) },
	}}
	storedKey := func(shard shardmap.ShardID, key string) []byte {
		return machine.AppendValueKey(nil, shard, 1, []byte(key))
	}
	for _, test := range []struct {
		lo, hi []byte
		// want holds both results: the shards, and whether the range also covers the group's own records.
		want string
	}{
		{nil, nil, "[0 2 4] true"},
		{storedKey(2, "a"), storedKey(2, "b"), "[2] false"},
		{storedKey(0, "z"), storedKey(2, "a"), "[0 2] false"},
		{storedKey(4, "a"), nil, "[4] true"},
		{[]byte("a"), []byte("h"), "[] true"},
	} {
		if got := fmt.Sprint(s.ShardsIn(2 /* group */, test.lo, test.hi)); got != test.want {
			t.Errorf("ShardsIn from %q to %q returned %s, want %s", test.lo, test.hi, got, test.want)
		}
	}
}

func TestAHaltedReplicaServesNothing(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.wantCode(b.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
		s, m := b.server, b.host.replica.machine
		backups := &backups{server: s, copies: func() Copies { return struct{ Copies }{} }}
		staleRead, followerRead := newRequest(wireGet(keyIn(0))), newRequest(wireGet(keyIn(0)))
		staleRead.Consistency = flotillav1.Consistency_STALE
		staleRead.StalenessMs = 60_000
		followerRead.Follower = true

		m.SetDamage(raft.Halted)
		_, watchRefusal := s.newWatch(&flotillav1.WatchRequest{Group: uint64(b.id)}, nil)
		page, _ := s.Pull(t.Context(), &flotillav1.PullRequest{ClusterId: "cluster", Group: uint64(b.id), Migration: 1, Generation: 1})
		_, _, backupErr := backups.replica("cluster", uint64(b.id))
		for i, answer := range []any{b.do(staleRead), b.do(followerRead), watchRefusal, page, backupErr} {
			if !strings.Contains(fmt.Sprint(answer), "data is damaged") {
				t.Errorf("request %d to a halted replica got %v, want a message that its data is damaged", i, answer)
			}
		}
		want := &flotillav1.RefusalDetail{Kind: refusals.Damaged, NodeId: uint64(s.options.Self()), Group: uint64(b.id)}
		details := append(grpcstatus.Convert(backupErr).Details(), b.do(staleRead).Refusal, watchRefusal.Refusal)
		if len(details) != 3 || slices.ContainsFunc(details, func(d any) bool { return !proto.Equal(d.(proto.Message), want) }) {
			t.Errorf("a backup, a read and a watch got the details %v, want %v for each", details, want)
		}
		if s.CountKeys([]raft.GroupID{b.id}) != nil || s.ShardStatuses(b.id) != nil || s.Size(b.id) != nil {
			t.Error("a halted replica reports key counts or sizes, want nil")
		}

		m.SetDamage(raft.Unreadable)
		b.wantCode(b.do(staleRead), flotillav1.Code_OK)
	})
}
