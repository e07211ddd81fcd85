package shardctrler

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// mapFromWire decodes a map that another node sent. It returns an InvalidError if the map is invalid.
func mapFromWire(w *flotillav1.ShardMap) (*shardmap.Map, error) {
	m, err := mapcodec.Decode(w)
	if err != nil {
		return nil, topology.Invalidf("%v", err)
	}
	return m, nil
}

func registrationFromWire(r *flotillav1.RegisterRequest) topology.Register {
	return topology.Register{ClusterID: r.ClusterId, Node: raft.NodeID(r.NodeId), Registration: topology.Registration{
		RandomID: r.RandomId, Name: r.Name, Zone: r.Zone, Addr: r.Addr, GossipAddr: r.GossipAddr,
		RespAddr: r.RespAddr, HTTPAddr: r.HttpAddr, Version: r.Version}}
}

func registrationToWire(id Identity, r topology.Registration, supported protocol.Range) *flotillav1.RegisterRequest {
	return &flotillav1.RegisterRequest{ClusterId: id.ClusterID, NodeId: uint64(id.Node), RandomId: r.RandomID, Name: r.Name,
		Zone: r.Zone, Addr: r.Addr, GossipAddr: r.GossipAddr, RespAddr: r.RespAddr, HttpAddr: r.HTTPAddr, Version: r.Version,
		Protocol: supported.Current, OldestProtocol: supported.Oldest}
}

func configToWire(c topology.Config) *flotillav1.Config {
	w := &flotillav1.Config{Num: uint64(c.Num), Created: topology.TimeText(c.Created), Reason: storedtext.Reason(c.Reason).Show(nil), Shards: make([]uint64, len(c.Owners))}
	for i, owner := range c.Owners {
		w.Shards[i] = uint64(owner)
	}
	for _, g := range c.Groups {
		group := &flotillav1.Group{Id: uint64(g.ID)}
		for _, n := range g.Nodes {
			group.Members = append(group.Members, &flotillav1.GroupMember{NodeId: uint64(n)})
		}
		w.Groups = append(w.Groups, group)
	}
	return w
}

// EncodeMap encodes a map for the data directory, where a node keeps the last map
// it knew. DecodeMap reads it.
func EncodeMap(m *shardmap.Map) ([]byte, error) { return proto.Marshal(mapcodec.EncodeForNodes(m)) }

// DecodeMap decodes what EncodeMap returned. It returns an InvalidError if b is not a valid map.
func DecodeMap(b []byte) (*shardmap.Map, error) {
	w := new(flotillav1.ShardMap)
	if err := proto.Unmarshal(b, w); err != nil {
		return nil, topology.Invalidf("stored shard map: %v", err)
	}
	return mapFromWire(w)
}

// toStatus converts an error to a gRPC status. Unavailable means that the caller can
// only try again. DataLoss means that the outcome of an order is unknown, and that further attempts
// will not reveal it. Any other code is definite, and the call had no effect.
func toStatus(err error) error { return toStatusWithNames(err, nil) }

func toStatusWithNames(err error, names phrase.Names) error {
	if err == nil {
		return nil
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	converted := refusals.Status(codeOf(err), topology.ShowError(err, names), refusals.Detail(kindOf(err)))
	if undecided, ok := errors.AsType[*undecidedError](err); ok {
		return withDetail(converted, &flotillav1.JoinObstacle{Reason: undecided.obstacle})
	}
	return converted
}

func kindOf(err error) refusals.Kind {
	switch {
	case errors.As(err, new(*isolatedError)), errors.As(err, new(*undecidedError)):
		return refusals.NotJoined
	case errors.Is(err, topology.ErrNotInitialised):
		return refusals.NotInitialised
	case errors.Is(err, topology.ErrNodeRemoved):
		return refusals.NodeRemoved
	case topology.IsShardNotLost(err):
		return refusals.ShardNotLost
	}
	return refusals.Other
}

// withDetail adds a detail to a gRPC error. If the detail cannot be encoded, it returns the error unchanged.
func withDetail(err error, detail protoadapt.MessageV1) error {
	detailed, encodingErr := status.Convert(err).WithDetails(detail)
	if encodingErr != nil {
		return err
	}
	return detailed.Err()
}

func codeOf(err error) codes.Code {
	var (
		invalid   *topology.InvalidError
		taken     *topology.NameTakenError
		stale     *topology.StaleError
		tooOld    *protocol.TooOldError
		forgotten *topology.ForgottenConfigError
		mismatch  *protocol.MismatchError
	)
	switch {
	case errors.As(err, &invalid):
		return codes.InvalidArgument
	case errors.As(err, &taken):
		return codes.AlreadyExists
	case errors.As(err, &forgotten), errors.Is(err, topology.ErrNoConfig):
		return codes.NotFound
	case errors.As(err, &stale), errors.As(err, &mismatch), errors.As(err, &tooOld), errors.Is(err, topology.ErrInitialised), errors.Is(err, errHeardOfCluster),
		errors.Is(err, topology.ErrOtherCluster), errors.Is(err, topology.ErrNodeRemoved), errors.Is(err, topology.ErrUnknownNode):
		return codes.FailedPrecondition
	case errors.Is(err, topology.ErrTooManyNodes):
		return codes.ResourceExhausted
	case errors.Is(err, topology.ErrOrderForgotten):
		return codes.DataLoss
	case errors.Is(err, context.Canceled):
		return codes.Canceled
	case errors.Is(err, context.DeadlineExceeded):
		return codes.DeadlineExceeded
	}
	return codes.Unavailable
}

// movesToWire converts the moves of a state, and adds the progress that the nodes have reported for them.
func movesToWire(s *topology.State, reports []nodeResponse, activeOnly bool) []*flotillav1.Move {
	reported := make(map[topology.OperationID]*flotillav1.MoveReport)
	for _, r := range reports {
		for _, m := range r.report.GetMoves() {
			reported[topology.OperationID(m.GetId())] = m
		}
	}
	underWay := make(map[topology.OperationID]bool)
	for _, m := range s.MovesUnderWay() {
		underWay[m.ID] = true
	}
	// Converting a reason is expensive, and all moves of one config have the same.
	reasons := make(map[string]string)
	var moves []*flotillav1.Move
	for _, m := range s.Moves {
		if !m.Active() && activeOnly {
			continue
		}
		w := moveToWire(m, reported[m.ID], underWay[m.ID])
		if reasons[m.Reason] == "" {
			reasons[m.Reason] = storedtext.Reason(m.Reason).Show(nil)
		}
		w.Reason = reasons[m.Reason]
		if m.Active() && !m.Begun && s.Holds.Pause.IsOn() {
			w.WaitingFor = planner.Copy{Wait: planner.WaitsForResume}.WaitText()
		}
		moves = append(moves, w)
	}
	return moves
}

// moveToWire converts all of a move but its reason.
func moveToWire(m topology.Move, r *flotillav1.MoveReport, underWay bool) *flotillav1.Move {
	w := &flotillav1.Move{Id: uint64(m.ID), Shard: uint64(m.Shard), From: uint64(m.From), To: uint64(m.To), Generation: uint64(m.Generation),
		BytesDone: -1, BytesTotal: m.Bytes, PauseUs: m.Pause, Started: topology.TimeText(m.Started), Ended: topology.TimeText(m.Ended), Begun: topology.TimeText(m.Turn)}
	switch m.State {
	case topology.MoveOrdered:
		w.Phase = phaseImporting
	case topology.MoveServed:
		w.Phase = phaseVerifying
	case topology.MoveDone:
		w.Phase, w.Verified, w.BytesDone = phaseDone, !m.Forced, m.Bytes
	case topology.MoveCancelled:
		w.Phase = phaseCancelled
	case topology.MoveFailed:
		w.Phase = phaseFailed
	}
	switch {
	case !m.Active():
	case r != nil:
		w.Phase, w.WaitingFor, w.BytesDone, w.BytesTotal = r.GetPhase(), r.GetWaitingFor(), r.GetBytesDone(), r.GetBytesTotal()
		w.PauseUs = max(w.PauseUs, r.GetPauseUs())
	case !underWay:
		w.WaitingFor = fmt.Sprintf("its turn, for %v", time.Since(time.UnixMilli(m.Started)).Round(time.Second))
	default:
		w.WaitingFor = fmt.Sprintf("the leader of group %d", m.To)
	}
	return w
}

func orderFromWire(r *flotillav1.MoveShardRequest) topology.OrderMove {
	return topology.OrderMove{Shard: shardmap.ShardID(r.GetShard()), To: raft.GroupID(r.GetToGroup())}
}
