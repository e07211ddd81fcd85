package mapcodec

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// EncodeHolds returns h as a protobuf message, or nil if nothing is paused, cancelled or held.
func EncodeHolds(h shardmap.Holds) *flotillav1.CopyHolds {
	if !h.Pause.IsOn() && !h.Cancellation.IsOn() && len(h.Moves)+len(h.Replicas) == 0 {
		return nil
	}
	w := &flotillav1.CopyHolds{Pause: encodePeriod(h.Pause), Cancellation: encodePeriod(h.Cancellation), Moves: h.Moves}
	for _, key := range h.Replicas {
		w.Replicas = append(w.Replicas, &flotillav1.HeldReplica{Group: uint64(key.Group), ReplicaId: uint64(key.Replica)})
	}
	return w
}

func decodeHolds(w *flotillav1.CopyHolds) shardmap.Holds {
	h := shardmap.Holds{Pause: decodePeriod(w.GetPause()), Cancellation: decodePeriod(w.GetCancellation())}
	h.Moves = slices.Sorted(slices.Values(w.GetMoves()))
	for _, r := range w.GetReplicas() {
		h.Replicas = append(h.Replicas, raft.ReplicaKey{Group: raft.GroupID(r.GetGroup()), Replica: raft.ReplicaID(r.GetReplicaId())})
	}
	return h
}

func encodePeriod(p shardmap.Period) *flotillav1.HoldPeriod {
	if !p.IsOn() {
		return nil
	}
	return &flotillav1.HoldPeriod{SinceMs: p.Since, UntilMs: p.Until, User: p.User}
}

func decodePeriod(w *flotillav1.HoldPeriod) shardmap.Period {
	return shardmap.Period{Since: w.GetSinceMs(), Until: w.GetUntilMs(), User: w.GetUser()}
}
