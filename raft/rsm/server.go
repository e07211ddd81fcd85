package rsm

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	serviceName = "flotilla.rsm.v1.Groups"
	streamName  = "Requests"

	// The metadata of a stream.
	keyCluster = "rsm-cluster-bin"
	keyFrom    = "rsm-from"
	keyTo      = "rsm-to"
	keyBoot    = "rsm-boot"
	// keyGreets says that the caller sends greetings. Nodes of the last release require it.
	keyGreets = "rsm-greets"
)

// tasksMax limits the requests other than proposals that a host works on at the same time. The senders of further ones
// are told to retry.
const tasksMax = 256

func requestServiceDesc() *grpc.ServiceDesc {
	return &grpc.ServiceDesc{
		ServiceName: serviceName,
		HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{{
			StreamName: streamName, ClientStreams: true, ServerStreams: true,
			Handler: func(h any, s grpc.ServerStream) error { return h.(*Host).serveStream(s) },
		}, decisionsStream()},
	}
}

// serveStream answers the requests of another node until the stream breaks. Nodes use these requests to forward proposals
// and membership changes to a group's leader, and to start or inspect each other's replicas.
func (h *Host) serveStream(s grpc.ServerStream) error {
	from, boot, err := h.admit(s.Context())
	if err != nil {
		return grpcstatus.Error(codes.FailedPrecondition, err.Error())
	}
	if err := s.SendMsg(new(wrapperspb.BytesValue)); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(s.Context())
	defer cancel(nil)
	out := newOutbox[answer]()
	serve := func(r request) {
		h.serve(r, func(a answer) {
			a.id = r.id
			if !out.push(a) {
				// The caller retries on a new stream.
				cancel(errors.New("rsm: too many answers are waiting"))
			}
		})
	}
	isReceiving := h.lifetime.spawn(func() {
		for ctx.Err() == nil {
			message, err := receive(s)
			if err == nil {
				err = h.peers.checkAdmitted(from, boot)
			}
			if err == nil {
				err = eachRequest(message, serve)
			}
			if err != nil {
				cancel(err)
			}
		}
	})
	if !isReceiving {
		return ErrClosed
	}
	return out.drain(ctx, s)
}

// admit returns the process that has opened a stream, or an error if its requests are not accepted.
func (h *Host) admit(ctx context.Context) (from raft.NodeID, boot uint64, err error) {
	header := func(key string) string {
		if values := metadata.ValueFromIncomingContext(ctx, key); len(values) == 1 {
			return values[0]
		}
		return ""
	}
	number := func(key string) uint64 {
		// A parse error yields an invalid ID, which is rejected below.
		n, _ := strconv.ParseUint(header(key), 10, 64)
		return n
	}
	from, boot = raft.NodeID(number(keyFrom)), number(keyBoot)
	err = h.checkParties(header(keyCluster), from, raft.NodeID(number(keyTo)))
	return from, boot, cmp.Or(err, h.peers.checkAdmitted(from, boot))
}

// serve handles a request from any node without blocking. It calls the function done exactly once, unless the host ends
// first. That function must not block.
func (h *Host) serve(r request, done func(answer)) {
	g, ok := h.find(r.group)
	switch {
	case r.op == opInspect:
		h.runTask(func() answer { return h.serveInspect(r) }, done)
	case !ok:
		done(failure(statusElsewhere, fmt.Errorf("node %d has not opened the group", h.options.Self)))
	case r.foundersHash != g.founders.hash:
		reason := fmt.Errorf("node %d %s: %v", h.options.Self, founderMismatchText, g.founders.nodes)
		done(failure(statusElsewhere, reason))
	default:
		g.serve(r, done)
	}
}

// serve is Host.serve for a request of this group.
func (g *Group) serve(r request, done func(answer)) {
	if err := g.checkMayServe(g.local.Load()); err != nil && r.op != opJoin {
		done(failure(statusElsewhere, err))
		return
	}
	if r.op == opPropose {
		g.serveProposal(r.body, done)
		return
	}
	g.host.runTask(func() answer { return g.serveTask(r) }, done)
}

// runTask carries out a request in a goroutine of its own, unless there are too many.
func (h *Host) runTask(task func() answer, done func(answer)) {
	select {
	case h.tasks <- struct{}{}:
		h.lifetime.spawn(func() {
			defer func() { <-h.tasks }()
			done(task())
		})
	default:
		done(answerTo(multiraft.ErrBusy, nil))
	}
}

// answerTo converts an error from multiraft to a response. If err is nil, the response contains body.
func answerTo(err error, body []byte) answer {
	switch {
	case err == nil:
		return answer{body: body}
	case errors.Is(err, multiraft.ErrUnknown):
		return failure(statusUnknown, err)
	case errors.Is(err, multiraft.ErrNotLeader), errors.Is(err, multiraft.ErrNoGroup),
		errors.Is(err, multiraft.ErrStopped):
		return failure(statusElsewhere, err)
	case errors.Is(err, raft.ErrMembership):
		return failure(statusRefused, err)
	}
	return failure(statusRetry, err)
}

func (g *Group) serveProposal(command []byte, done func(answer)) {
	if err := checkCommand(command); err != nil {
		// A malformed command in the log would stop every replica.
		done(failure(statusRefused, err))
		return
	}
	g.host.raft.Propose(g.id, command, func(r multiraft.Result) {
		outcome, _ := r.Value.([]byte)
		if len(outcome) > 0 && outcome[0] == outcomeRetry {
			r.Err = multiraft.ErrBusy
		}
		if errors.Is(r.Err, multiraft.ErrDamaged) {
			r.Err = cmp.Or(g.host.raft.Suspended(g.id), r.Err)
		}
		done(answerTo(r.Err, outcome))
	})
}

// serveTask carries out a request that may block. It runs in a goroutine of its own.
func (g *Group) serveTask(r request) answer {
	switch {
	case r.op == opMembership:
		return g.serveMembership()
	case r.op == opChange:
		return g.serveChange(r.body)
	case r.op == opJoin && len(r.body) == 8:
		return g.serveJoin(raft.ReplicaID(binary.BigEndian.Uint64(r.body)))
	case r.op == opLead && len(r.body) == 8:
		return g.serveLead(raft.ReplicaID(binary.BigEndian.Uint64(r.body)))
	}
	return failure(statusRefused, fmt.Errorf("cannot decode a request with operation %d", r.op))
}

// await starts a call of multiraft, and waits for its error.
func (h *Host) await(start func(done func(error))) error {
	result := make(chan error, 1)
	start(func(err error) { result <- err })
	select {
	case err := <-result:
		return err
	case <-h.Done():
		return multiraft.ErrUnknown
	}
}

func (g *Group) serveMembership() answer {
	h := g.host
	replica := g.local.Load().replica
	var index raft.Index
	err := h.await(func(done func(error)) {
		h.raft.ReadIndex(g.id, multiraft.ReadOptions{}, func(i raft.Index, err error) {
			index = i
			done(err)
		})
	})
	if err != nil {
		return answerTo(err, nil)
	}
	applied, _, m, err := h.stores.states.Replica(g.key(replica)).Applied()
	if err == nil && applied < index {
		// The replica was removed in the meantime.
		err = multiraft.ErrNoGroup
	}
	return answerTo(err, m.Encode())
}

func (g *Group) serveChange(body []byte) answer {
	h := g.host
	m, err := raft.DecodeMembership(body)
	if err != nil {
		return failure(statusRefused, err)
	}
	if g.local.Load().leader != h.options.Self {
		return answerTo(multiraft.ErrNotLeader, nil)
	}
	liveVoters := 0
	for _, voter := range m.Voters {
		if h.transport.Alive(voter.Node) {
			liveVoters++
		}
	}
	if liveVoters <= len(m.Voters)/2 {
		// The group would lose its quorum, and could not undo the change.
		return failure(statusRetry, fmt.Errorf("only %d of the nodes %v are up", liveVoters, nodesOf(m.Voters)))
	}
	err = h.await(func(done func(error)) { h.raft.ChangeMembership(g.id, m.Epoch, m.Voters, m.Learners, done) })
	return answerTo(err, nil)
}

func (g *Group) serveJoin(replica raft.ReplicaID) answer {
	switch {
	case replica == 0:
		return answer{}
	case !g.founders.owns(replica, g.host.options.Self):
		return failure(statusRefused, fmt.Errorf("replica %d cannot be on node %d", replica, g.host.options.Self))
	}
	return answerTo(g.join(replica), nil)
}

// leadLagMax is how many entries the target of a leadership transfer may lag. Proposals wait while the target catches
// up.
const leadLagMax = 64

func (g *Group) serveLead(replica raft.ReplicaID) answer {
	s, _ := g.host.raft.Status(g.id)
	for _, m := range s.Members {
		if m.Replica == replica && m.MatchKnown && m.Match+leadLagMax >= s.Commit {
			return answerTo(g.host.raft.Transfer(g.id, replica), nil)
		}
	}
	return answerTo(raft.ErrNotCaughtUp, nil)
}
