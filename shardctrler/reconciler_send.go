package shardctrler

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// sendsMax limits the operations and moves that are being sent at a time. The others wait.
const sendsMax = 128

// Send is one attempt at an operation or a move. The caller delivers its Request to the node in the field To,
// which passes it to CarryOut.
type Send struct {
	To      raft.NodeID
	Request *flotillav1.ExecuteRequest
	Timeout time.Duration
}

// An attempt's timeout doubles whenever it expires. Otherwise a node that is short of CPU would restart the same
// work forever.
const (
	sendTimeout      = 2 * time.Second
	sendDoublingsMax = 3
)

// sendState tracks the attempts to send an operation or a move to its group.
type sendState struct {
	// began is when this node first saw the operation or move.
	began   time.Time
	running bool
	// sentAt and sentTo are the time and the destination of the last request.
	sentAt time.Time
	sentTo raft.NodeID
	// doublings is how many times sendTimeout has been doubled.
	doublings int
	// failures counts consecutive failures.
	failures  int
	notBefore time.Time
	// nextTarget is where to send next. If it is 0, nextNode chooses.
	nextTarget raft.NodeID
	// membersTried counts the members that nextNode has tried.
	membersTried int
	// lastResponse is the text of the last response or error.
	lastResponse string
	// progress is used only for moves.
	progress moveProgress
}

// send fills out.Sends with the attempts that are due. A move is sent repeatedly, until the leader of its target
// reports that it has ended.
func (r *Reconciler) send(in TurnInput, observed topology.Observed, out *TurnOutput) {
	running := 0
	for _, a := range r.attempts {
		if a.running {
			running++
		}
	}
	for _, o := range in.State.Operations {
		a := r.sendStateOf(in.Now, o.ID)
		if running < sendsMax && a.isDue(in.Now) {
			running++
			to := raft.NodeID(0)
			if b, isRecover := o.Body.(topology.Recover); isRecover {
				// The group has no leader to send to.
				to = b.Node
			} else {
				group, _ := o.Group()
				to = a.nextNode(in.State, observed, group)
			}
			out.Sends = append(out.Sends, a.begin(in.Now, to, operationRequest(in.State, o)))
		}
	}
	moves := in.State.MovesUnderWay()
	r.hasManyMoves = len(moves) > fewMovesMax
	slices.SortStableFunc(moves, func(a, b topology.Move) int { return cmp.Compare(sendLimit(b), sendLimit(a)) })
	for _, m := range moves {
		a := r.sendStateOf(in.Now, m.ID)
		if in.State.Holds.HasMove(m.ID) {
			a.progress.advancedAt = in.Now // A held move is not stalled.
		}
		if running < sendLimit(m) && a.isDue(in.Now) {
			running++
			out.Sends = append(out.Sends, a.begin(in.Now, a.nextNode(in.State, observed, m.To), importRequest(in.State, m)))
		}
		if a.isStalled(in.Now, m) != m.Stalled {
			out.Commands = append(out.Commands, topology.StallMove{Move: m.ID, Stalled: !m.Stalled})
		}
	}
	for _, a := range r.attempts {
		if !a.running && running < sendsMax && a.notBefore.After(in.Now) {
			out.Next = earliest(out.Next, a.notBefore)
		}
	}
}

// sendLimit returns the limit on concurrent sends that applies to a move. Stalled moves are sent last, and may use
// only half of sendsMax.
func sendLimit(m topology.Move) int {
	if m.Stalled {
		return sendsMax / 2
	}
	return sendsMax
}

// sendStateOf returns the record of an operation or a move, and creates it if necessary.
func (r *Reconciler) sendStateOf(now time.Time, id topology.OperationID) *sendState {
	a := r.attempts[id]
	if a == nil {
		a = &sendState{began: now}
		r.attempts[id] = a
	}
	return a
}

func (a *sendState) begin(now time.Time, to raft.NodeID, r *flotillav1.ExecuteRequest) Send {
	a.running, a.sentAt, a.sentTo = true, now, to
	return Send{To: to, Request: r, Timeout: sendTimeout << a.doublings}
}

// adjustTimeout adapts the timeout after an attempt has ended. A dead node gets no extra time, because the next
// attempt must soon go to the new leader.
func (a *sendState) adjustTimeout(in TurnInput) {
	switch elapsed := in.Now.Sub(a.sentAt); {
	case a.sentTo != in.Self && !in.Alive(a.sentTo), elapsed < sendTimeout/2:
		a.doublings = 0
	case elapsed > sendTimeout<<a.doublings*9/10:
		a.doublings = min(a.doublings+1, sendDoublingsMax)
	}
}

func (a *sendState) isDue(now time.Time) bool { return !a.running && !a.notBefore.After(now) }

// isStalled reports whether a move has made no progress for topology.StalledAfter.
func (a *sendState) isStalled(now time.Time, m topology.Move) bool {
	since := a.progress.advancedAt
	if !m.Stalled && a.began.After(since) {
		since = a.began
	}
	return now.Sub(since) >= topology.StalledAfter
}

// nextNode returns the node that should get the next request for a group. That is a.nextTarget if it is set.
// Otherwise successive calls go through the likely leaders.
func (a *sendState) nextNode(s *topology.State, observed topology.Observed, id raft.GroupID) raft.NodeID {
	if to := a.nextTarget; to != 0 {
		a.nextTarget = 0
		return to
	}
	var reportedLeader raft.NodeID
	byID := func(g topology.ObservedGroup, id raft.GroupID) int { return cmp.Compare(g.ID, id) }
	if i, ok := slices.BinarySearchFunc(observed.Groups, id, byID); ok {
		reportedLeader = observed.Groups[i].Leader
	}
	g, _ := s.Group(id)
	candidates := (&shardmap.Group{Members: g.Members, Preferred: g.Preferred}).LikelyLeaders(reportedLeader)
	if len(candidates) == 0 {
		return 0
	}
	a.membersTried++
	return candidates[(a.membersTried-1)%len(candidates)]
}

// operationRequest encodes an operation.
func operationRequest(s *topology.State, o topology.Operation) *flotillav1.ExecuteRequest {
	group, _ := o.Group()
	r := &flotillav1.ExecuteRequest{ClusterId: s.ClusterID, OperationId: uint64(o.ID), Group: uint64(group)}
	switch b := o.Body.(type) {
	case topology.Birth:
		birth := &flotillav1.Birth{Generation: uint64(b.Generation)}
		for _, id := range s.ShardsOf(b.Group) {
			birth.Shards = append(birth.Shards, uint64(id))
		}
		r.Operation = &flotillav1.ExecuteRequest_Birth{Birth: birth}
	case topology.TransferLeader:
		r.Epoch = b.Epoch
		r.Operation = &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: uint64(b.To)}}
	case topology.ChangeMembership:
		r.Epoch = b.Epoch
		r.Operation = &flotillav1.ExecuteRequest_ChangeMembership{ChangeMembership: &flotillav1.ChangeMembership{Members: mapcodec.EncodeMembers(b.Members)}}
	case topology.Recover:
		r.Operation = &flotillav1.ExecuteRequest_Recover{Recover: &flotillav1.Recover{Replica: uint64(b.Replica), Epoch: b.Epoch, Floor: uint64(b.Floor)}}
	case topology.Settle:
		r.Operation = &flotillav1.ExecuteRequest_Settle{Settle: settleRequest(s, b.Group)}
	}
	return r
}

// settleRequest encodes the Settle request for a group whose shards are in doubt after a recovery. The request tells
// the group which copy of each shard counts.
func settleRequest(s *topology.State, group raft.GroupID) *flotillav1.Settle {
	table, toRemake := s.SettleTable(group)
	request := &flotillav1.Settle{LostAfter: s.Lost.Moves.After, LostThrough: s.Lost.Moves.Through}
	for _, assignment := range table {
		request.Groups = append(request.Groups, uint64(assignment.Group))
		request.Generations = append(request.Generations, uint64(assignment.Generation))
	}
	for _, shard := range toRemake {
		request.Anew = append(request.Anew, uint64(shard))
	}
	return request
}

// importRequest encodes a move.
func importRequest(s *topology.State, m topology.Move) *flotillav1.ExecuteRequest {
	return &flotillav1.ExecuteRequest{ClusterId: s.ClusterID, OperationId: uint64(m.ID), Group: uint64(m.To),
		Operation: &flotillav1.ExecuteRequest_ImportShard{ImportShard: &flotillav1.ImportShard{
			Shard: uint64(m.Shard), Generation: uint64(m.Generation), FromGroup: uint64(m.From),
			Cancel: m.Cancel, Forced: m.Forced, SourceLost: s.Unsettled(m.From)}}}
}

// earliest returns the earlier of two times. If a is zero, it returns b.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}
