package routing

import (
	"encoding/binary"
	"fmt"
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fuzzInput draws random choices from a fuzzer's input.
type fuzzInput struct{ rest []byte }

func (d *fuzzInput) byte() byte {
	if len(d.rest) == 0 {
		return 0
	}
	b := d.rest[0]
	d.rest = d.rest[1:]
	return b
}

// number returns a number that is usually small, and sometimes arbitrary.
func (d *fuzzInput) number() uint64 {
	if b := d.byte(); b < 250 {
		return uint64(b % 6)
	}
	var raw [8]byte
	d.rest = d.rest[copy(raw[:], d.rest):]
	return binary.BigEndian.Uint64(raw[:])
}

// shardMap returns an arbitrary map, as it might arrive from the network. The number of shards may change, groups may
// lack members, and members may lack nodes.
func (d *fuzzInput) shardMap() *shardmap.Map {
	m := &shardmap.Map{ClusterID: "c", Revision: d.number()}
	for range []int{4, 4, 4, 8, 1}[d.byte()%5] {
		m.Shards = append(m.Shards, shardmap.Assignment{Group: raft.GroupID(d.number()), Generation: shardmap.Generation(d.number())})
	}
	for range d.byte() % 4 {
		g := shardmap.Group{ID: raft.GroupID(d.number()), Preferred: raft.NodeID(d.number())}
		for range d.byte() % 4 {
			g.Members = append(g.Members, shardmap.Member{Replica: raft.ReplicaID(d.number()), Node: raft.NodeID(d.number()), Learner: d.byte()%4 == 0})
		}
		m.Groups = append(m.Groups, g)
	}
	for range d.byte() % 5 {
		m.Nodes = append(m.Nodes, shardmap.Node{ID: raft.NodeID(d.number()), Addr: fmt.Sprint("node", d.byte()%5), State: shardmap.NodeState(d.byte() % 5)})
		if n := &m.Nodes[len(m.Nodes)-1]; n.State%2 == 1 {
			n.Zone = "a"
		}
	}
	return m
}

func (d *fuzzInput) request() *flotillav1.Request {
	q := new(flotillav1.Request)
	for range d.byte() % 4 {
		key := keyIn(shardmap.ShardID(d.byte() % 4))
		switch d.byte() % 5 {
		case 0:
			q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}})
		case 1:
			q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{}}})
		case 2:
			q.Outcome = &flotillav1.Outcome{ClientId: d.number(), Seq: d.number()}
		default:
			q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key}}})
		}
	}
	q.Shard = d.number()
	q.Follower = d.byte()%8 == 0
	return q
}

// response returns an arbitrary response. Its ID is usually one of those in sentIDs.
func (d *fuzzInput) response(sentIDs []uint64) *flotillav1.Response {
	p := &flotillav1.Response{Code: flotillav1.Code(int32(d.byte()%12) - 1), Message: "m", Group: d.number(), LeaderNode: d.number()}
	if d.byte()%3 == 0 {
		p.Code = flotillav1.Code_OK
	}
	p.Id = d.number()
	if len(sentIDs) > 0 && d.byte()%8 != 0 {
		p.Id = sentIDs[int(d.byte())%len(sentIDs)]
	}
	if d.byte()%4 == 0 {
		p.LeaderAddr = fmt.Sprint("node", d.byte()%5)
	}
	for range d.byte() % 6 {
		p.Results = append(p.Results, &flotillav1.Result{})
	}
	p.Verdict = flotillav1.Txn_Verdict(d.byte() % 5)
	p.Locked = d.byte()%8 == 1
	for range d.byte() % 4 {
		p.Parts = append(p.Parts, &flotillav1.TxnAnswer{Shard: d.number(), Results: p.Results, Changed: d.byte()%2 == 1})
	}
	p.Outcome = flotillav1.OutcomeState(d.byte() % 5)
	for range p.Results {
		answeredWith(uint64(d.byte() % 4))(p)
	}
	return p
}

// FuzzRouter feeds the router arbitrary maps, responses, connection events and clock jumps. It checks that every call
// ends exactly once, that a call succeeds only after a successful response, that only writes have unknown outcomes, and
// that nothing is left after CancelAll.
func FuzzRouter(f *testing.F) {
	f.Add([]byte{})
	for seed := range byte(8) {
		b := make([]byte, 600)
		for i := range b {
			b[i] = byte((i*i*7 + i*int(seed+3)*31) >> 2)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		d := &fuzzInput{rest: data}
		x := &fuzzedRouter{t: t, now: time.UnixMilli(1_700_000_000_000), openCalls: map[*Call]bool{}, requests: map[uint64]*flotillav1.Request{}}
		x.r = New(Options{Rand: d.number, PreferNode: raft.NodeID(d.byte() % 4), PreferZone: "a"})
		lanes := []*Lane{nil, new(Lane), new(Lane)}
		for len(d.rest) > 0 {
			switch d.byte() % 12 {
			case 0:
				x.r.MapChanged(x.now, d.shardMap())
			case 1, 2, 3:
				c := &Call{Request: d.request(), Deadline: x.now.Add(time.Duration(d.byte()) * 20 * time.Millisecond), Lane: lanes[d.byte()%3]}
				x.openCalls[c] = true
				x.r.Submit(x.now, c)
			case 4, 5, 6, 7:
				x.answer(d.response(x.recentIDs()))
			case 8:
				x.now = x.now.Add(time.Duration(d.number()%uint64(time.Hour)) + time.Duration(d.byte())*time.Millisecond)
				x.r.Tick(x.now)
			case 9:
				x.r.LinkDown(x.now, fmt.Sprint("node", d.byte()%5), nil, x.recentIDs()[:min(len(x.recentIDs()), int(d.byte()%3))])
			case 10:
				x.r.LinkUp(x.now, fmt.Sprint("node", d.byte()%5))
			case 11:
				for c := range x.openCalls {
					x.r.Cancel(x.now, c, ReasonCancelled)
					break
				}
			}
			x.takeOutput()
		}
		x.r.CancelAll(x.now, ReasonClosed)
		x.takeOutput()
		if len(x.openCalls) > 0 || x.r.Calls() > 0 {
			t.Fatalf("%d calls never ended, %d are still counted", len(x.openCalls), x.r.Calls())
		}
	})
}

// fuzzedRouter holds a router and what the fuzzer knows about its calls.
type fuzzedRouter struct {
	t         *testing.T
	r         *Router
	now       time.Time
	openCalls map[*Call]bool
	// requests maps IDs to the requests that were sent.
	requests map[uint64]*flotillav1.Request
	ids      []uint64
	// handlingSuccess is true while the router handles a successful response.
	handlingSuccess bool
}

// recentIDs returns the IDs of the latest requests, whether or not they were answered.
func (x *fuzzedRouter) recentIDs() []uint64 { return x.ids[max(0, len(x.ids)-8):] }

func (x *fuzzedRouter) answer(p *flotillav1.Response) {
	x.handlingSuccess = ruleFor(Cause(p.GetCode())).next == actionDeliver
	x.r.Response(x.now, p)
	x.takeOutput()
	x.handlingSuccess = false
}

// takeOutput checks and records the router's output. It ignores requests for connections.
func (x *fuzzedRouter) takeOutput() {
	var out Output
	x.r.Take(&out)
	for _, s := range out.Sends {
		id := s.Request.GetId()
		if x.requests[id] != nil {
			x.t.Fatalf("the id %d is used twice", id)
		}
		if _, err := proto.Marshal(s.Request); err != nil {
			x.t.Fatal(err)
		}
		x.requests[id] = s.Request
		x.ids = append(x.ids, id)
	}
	for _, e := range out.Deliveries {
		if !x.openCalls[e.Call] {
			x.t.Fatalf("a call ended twice: %+v", e)
		}
		delete(x.openCalls, e.Call)
		switch {
		case (e.Response == nil) == (e.Failure == nil):
			x.t.Fatalf("a call ended with the response %v and the failure %v, want exactly one of them", e.Response, e.Failure)
		case e.Response != nil && !x.handlingSuccess:
			x.t.Fatalf("a call succeeded without a successful response: %v", e.Response)
		case e.Failure != nil && e.Failure.Possible && kindOf(e.Call.Request) != kindWrite:
			x.t.Fatalf("a read has an unknown outcome: %+v", e.Failure)
		}
	}
	if !out.Wake.IsZero() && out.Wake.Sub(x.now) > math.MaxInt64/2 {
		x.t.Fatalf("the router wants a Tick at %v, which is absurdly late", out.Wake)
	}
}
