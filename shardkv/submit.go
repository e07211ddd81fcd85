package shardkv

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// graceStep is how often a group looks whether it can still carry out a program that takes long.
const graceStep = time.Second

// prolong gives a program more time that has begun, if its caller waits for it.
func (s *Server) prolong(c *call) bool {
	if c.grace <= 0 || !c.begun.Load() || !s.options.HasQuorum(c.group.id) {
		return false
	}
	c.grace -= graceStep
	s.wheel.add(c, graceStep)
	if c.answered.Load() { // in the meantime
		s.wheel.remove(c)
	}
	return true
}

// expired answers a call whose time is up.
func (s *Server) expired(c *call) {
	if s.prolong(c) {
		return
	}
	if r := s.lateAnswer(c); r != nil {
		s.answer(c, r)
		return
	}
	if c.phase.CompareAndSwap(callWaits, callOver) {
		s.answer(c, busy("other commands and writes on the same keys came first each time"))
		return
	}
	reason := "no answer in time"
	quorum := s.options.HasQuorum(c.group.id)
	if !quorum {
		reason = fmt.Sprintf("group %d has no quorum: most of its replicas cannot be reached", c.group.id)
	}
	switch {
	case c.changes:
		s.answer(c, &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: reason})
	case !quorum:
		s.answer(c, &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM, Message: reason})
	default:
		s.answer(c, &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: reason})
	}
}

// Submit carries out requests. It calls done once for each, from any goroutine, perhaps before
// Submit returns. done must not block. The context only says who the caller is: each request
// ends by its own timeout.
func (s *Server) Submit(ctx context.Context, requests []*flotillav1.Request, done func(*flotillav1.Response)) {
	s.submitAll(access.CallerOf(ctx), requests, done, nil)
}

// SubmitLocal is Submit for the client of this node, which has all rights.
func (s *Server) SubmitLocal(requests []*flotillav1.Request, done func(*flotillav1.Response)) {
	s.submitAll(nil, requests, done, nil)
}

// submitAll carries out requests. room, if not nil, reports whether there is room for the answer
// to a read.
func (s *Server) submitAll(caller access.Caller, requests []*flotillav1.Request, done func(*flotillav1.Response), room func() bool) {
	now := s.now()
	for _, q := range requests {
		s.submit(q, &call{id: q.GetId(), since: now, times: q.GetTimes(), done: done, caller: caller, room: room})
	}
	s.startShared()
	s.lastRequests.RequestsProposed(requests)
}

// submit carries out one request.
func (s *Server) submit(q *flotillav1.Request, c *call) {
	shards := s.options.Shards()
	host := s.host.Load()
	switch {
	case s.ctx.Err() != nil:
		s.answer(c, stopping())
		return
	case host == nil || shards == 0:
		s.answer(c, &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: "the node does not belong to a cluster yet"})
		return
	case !s.permitted(q, c):
		return
	}
	r, err := requests.Decode(q, shards)
	if err != nil {
		s.answer(c, &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: err.Error()})
		return
	}
	if r.Program != nil && r.Program.UserRevision > s.interpreter.Users.Table().Revision {
		s.answer(c, busy("this node has not heard of the last change to the user yet"))
		return
	}
	g := s.group(raft.GroupID(q.GetGroup()))
	if g == nil {
		s.answer(c, notHere(q.GetGroup()))
		return
	}
	if by := g.machine.closedFor(); by != "" {
		s.answer(c, requests.EncodeAnswer(machine.RefuseClosed(by), c.id))
		return
	}
	c.group, c.changes = g, r.Ask != nil || r.Write != nil || r.Txn.Changes() || r.Program.MayChange()
	c.grace = min(time.Duration(q.GetGraceMs())*time.Millisecond, timeoutMax)
	g.meter.count(&r, shards)
	g.noteWatermark(*host, q.GetSession())
	c.nearby = q.GetNearby() && !c.changes && !s.leads(*host, g.id)
	if c.nearby && s.refuseNearby(*host, g, c, &r, shards) {
		return
	}
	s.wheel.add(c, serverTimeout(q.GetTimeoutMs()))
	if moves := g.machine.movesNow(); r.Txn.Ends() || len(moves.Imports)+len(moves.Exports) == 0 && !g.txns.slows.Load() || !s.waitForShard(g, c, shardToWaitFor(&r, moves, shards), r.Bytes, func() func() { return s.parked(*host, g, c, q, shards) }) {
		s.carryOut(*host, g, c, r, q)
	}
}

// parked returns a function that carries the request out later. It copies the request, because
// the message that it came in may hold much else.
func (s *Server) parked(host Host, g *group, c *call, q *flotillav1.Request, shards int) func() {
	q = proto.CloneOf(q)
	return func() {
		if r, err := requests.Decode(q, shards); err == nil { // it was valid before
			s.carryOut(host, g, c, r, q)
			s.startShared()
		}
	}
}

func (s *Server) carryOut(host Host, g *group, c *call, r requests.Request, q *flotillav1.Request) {
	s.interpreter.KeepScripts(r.Program)
	knows := g.credible(q.GetMoment())
	if r.Ask != nil || r.Write != nil || r.Program.MayChange() { // steps of transactions have the moment in their commands
		g.raiseMoment(host, knows)
	}
	if r.Program != nil { // it may use other groups
		s.recordMoment(knows)
	}
	switch {
	case r.Ask != nil:
		s.change(host, g, c, r.Shard, r.Ask)
	case r.Write != nil:
		s.change(host, g, c, r.Shard, r.Write)
	case r.Txn != nil:
		s.transact(host, g, c, r, q)
	case r.Program.MayChange():
		r.Program.Owner = c
		if s.mayRun(host, g, r.Program) && !s.share(g, r.Program) {
			s.wait(programWaiter(g, r.Program))
		}
	case r.Program != nil:
		s.read(host, &readyRead{call: c, group: g, shard: r.Shard, program: r.Program}, q)
	default:
		ready := &readyRead{call: c, group: g, shard: r.Shard, request: r.Read.Clone(), spread: r.Spread, further: r.Further}
		s.read(host, ready, q)
	}
}

// change commits a command, after the requests that it has to wait for.
func (s *Server) change(host Host, g *group, c *call, shard shardmap.ShardID, cmd machine.Command) {
	if w, is := cmd.(*machine.Write); is && w.Level() > g.machine.level.Load() {
		s.answer(c, s.needsLevel(g, w.Level())) // replicas of the previous release would apply it differently
		return
	}
	encoded := machine.EncodeCommand(cmd) // the caller may reuse the request's memory when this returns
	if w, is := cmd.(*machine.Write); is && g.txns.busy.Load() && s.waitToWrite(host, g, c, w, encoded) {
		return
	}
	s.commit(host, g, c, shard, encoded)
}

// commit commits a command, unless its shard was handed off.
func (s *Server) commit(host Host, g *group, c *call, shard shardmap.ShardID, encoded []byte) {
	if x, exporting := g.machine.movesNow().Exporting(shard); exporting && s.leads(host, g.id) {
		s.changeMoving(host, g, c, x, encoded)
		return
	}
	s.propose(host, g, c, shard, encoded)
}

// serverTimeout is a little shorter than the caller's timeout, so that the caller still gets an
// answer that says why.
func serverTimeout(ms uint32) time.Duration {
	timeout := time.Duration(ms) * time.Millisecond
	if ms == 0 {
		timeout = timeoutDefault
	}
	timeout = min(timeout, timeoutMax)
	return timeout - min(timeout/10, 250*time.Millisecond)
}

func (s *Server) propose(host Host, g *group, c *call, shard shardmap.ShardID, encoded []byte) {
	host.Propose(g.id, encoded, func(res multiraft.Result) {
		if res.Err != nil {
			s.answer(c, s.failure(host, g.id, res.Err))
			return
		}
		c.wasLogged(res)
		a := res.Value.(*machine.Answer)
		if a.Locked {
			s.foundLocked(host, g, c, encoded)
			return
		}
		r := requests.EncodeAnswer(a, c.id)
		if r.Code == flotillav1.Code_OK {
			r.Group = uint64(g.goesTo(shard))
		}
		s.answer(c, r)
	})
}

// During a hand-off, clients wait from the source's last answer to the target's first one. To
// keep this short, HandOff is proposed right after other requests for the shard, and their
// answers already name the new group. Clients that write while HandOff is being decided get the
// same answer. So their next requests wait at the target when it proposes Activate, and are
// committed together with it.

// changeMoving commits a command in a shard that is being exported.
//
// After HandOff the command would only be refused, so it is refused without the log. This is
// safe while HandOff is being decided, and later if the shard cannot have come back. A node
// that has led the group since HandOff knows that. A new leader may not have applied everything
// yet, and confirms its index first.
func (s *Server) changeMoving(host Host, g *group, c *call, x machine.ExportStatus, encoded []byte) {
	_, term, _ := host.Leader(g.id)
	switch {
	case x.Record.State != machine.ShardHandedOff && !g.isLeaving(x.Shard):
		s.propose(host, g, c, x.Shard, encoded)
	case x.Record.State != machine.ShardHandedOff || x.Export.HandedIn == term:
		s.answer(c, requests.EncodeAnswer(machine.NotServed(g.id, x.Shard, x.Record), c.id))
	default:
		host.ReadIndex(g.id, multiraft.ReadOptions{Lease: true}, func(_ raft.Index, err error) {
			now, _ := g.machine.movesNow().Exporting(x.Shard)
			if err != nil || now.Record.State != machine.ShardHandedOff {
				s.propose(host, g, c, x.Shard, encoded)
				return
			}
			s.answer(c, requests.EncodeAnswer(machine.NotServed(g.id, x.Shard, now.Record), c.id))
		})
	}
}
