package shardctrler

import (
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Texts that the config group stores refer to nodes by ID, because all replicas must store the same text. Operators know
// nodes by name, so the controller formats the texts that it returns with phrase.Names.

func namesInMap(m *shardmap.Map) phrase.Names {
	if m == nil {
		return nil
	}
	return func(id uint64) string {
		n, _ := m.Node(raft.NodeID(id))
		return n.Name
	}
}

// showReason returns the reason of an event for people.
func showReason(e topology.Event, names phrase.Names) string {
	if storedtext.HasUsersText(e.Kind) {
		return storedtext.WithoutEmptyZone(e.Kind, e.Reason)
	}
	return storedtext.Reason(e.Reason).Show(names)
}
