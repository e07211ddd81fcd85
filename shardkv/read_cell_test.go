package shardkv

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// tableCell is the server and the request of one cell of TestEveryFormOfRead. The server cannot send, so nothing sweeps
// a hash or resolves a transaction unless the test does.
type tableCell struct {
	*testServer
	txns    *txnGroups
	request *flotillav1.Request
	tags    []string
	// afterReadIndex, if set, runs once, between the read's index and its view.
	afterReadIndex func()
	// prepare is the request that has locked tableKey, or nil.
	prepare *flotillav1.Request
	// locksAgain is true if another transaction always waits for the key.
	locksAgain bool
	// follows is true once another node leads.
	follows atomic.Bool
}

func newTableCell(t *testing.T, request *flotillav1.Request, tags []string) *tableCell {
	w := &txnGroups{twoGroups: &twoGroups{T: t}, sessionBirthMs: time.Now().UnixMilli()}
	w.partitioned.Store(true)
	b := newTestServer(t, testGroup, nil, func(o *Options) { o.Send = w.send })
	for shard := range w.owners {
		w.owners[shard].Store(b)
	}
	c := &tableCell{testServer: b, txns: w, request: proto.CloneOf(request), tags: tags}
	b.server.Attach(tableHost{b.host, c})
	b.level.Store(protocol.Highest)
	c.apply(&machine.RaiseLevel{Level: protocol.Highest})
	switch {
	case c.has("unborn"):
	case c.has("arriving"):
		b.assignShards(0)
	default:
		b.assignShards(0, 1)
		c.write(wirePut(tableKey, "old"))
	}
	return c
}

func (c *tableCell) has(tag string) bool { return slices.Contains(c.tags, tag) }

func (c *tableCell) close() {
	c.server.Close()
	c.txns.pulls.Wait()
}

// tableHost lets a cell decide who leads, and act after a read has its index.
type tableHost struct {
	Host
	cell *tableCell
}

// Leader takes no lock, because a sweep calls it during a commit.
func (h tableHost) Leader(raft.GroupID) (raft.Member, raft.Term, bool) {
	if h.cell.follows.Load() {
		return raft.Member{Replica: 2, Node: selfNode + 1}, 1, true
	}
	return raft.Member{Replica: 1, Node: selfNode}, 1, true
}

func (h tableHost) ReadIndex(g raft.GroupID, options multiraft.ReadOptions, done func(raft.Index, error)) {
	h.Host.ReadIndex(g, options, func(index raft.Index, err error) {
		if event := h.cell.afterReadIndex; event != nil {
			h.cell.afterReadIndex = nil
			event()
		}
		done(index, err)
	})
}

func (c *tableCell) write(op *flotillav1.Op) *tableCell {
	c.wantCode(c.do(c.txns.numberedRequest(1, op)), flotillav1.Code_OK)
	return c
}

// writeHash replaces tableKey by a hash that has a field for each TTL.
func (c *tableCell) writeHash(ttlsMs ...string) *tableCell {
	c.write(wireDeleteKey(tableKey))
	for _, ttl := range ttlsMs {
		c.write(wireRun("hsetex", tableKey, "px", ttl, "fields", "1", ttl, "v"))
	}
	return c
}

// advanceClock moves the clock, but not the group's time, beyond the short TTLs and the age of a stale read.
func (c *tableCell) advanceClock() *tableCell {
	synctest.Wait()
	c.host.clockSkew.Add(2000)
	return c
}

// apply applies commands as one entry, whether or not the replica leads.
func (c *tableCell) apply(commands ...machine.Command) {
	for _, a := range c.commit(commands...) {
		if a.Refused != machine.CodeOK {
			c.Errorf("a command was refused: %+v", a)
		}
	}
}

func (c *tableCell) move(kinds ...machine.MoveKind) *tableCell {
	for _, kind := range kinds {
		c.apply(&machine.MoveEntry{Kind: kind, Shard: 1, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup})
	}
	return c
}

func (c *tableCell) freeze() {
	c.apply(&machine.Close{Name: protocol.Frozen, Reason: machine.ForFreeze})
}

// nextPrepare begins a transaction that sets tableKey to "new".
func (c *tableCell) nextPrepare() *flotillav1.Request {
	c.prepare, _ = c.txns.txnRequests(txnPart(1, wirePut(tableKey, "new")), txnPart(3))
	c.prepare.Txn.Wait = true
	return c.prepare
}

func (c *tableCell) commandOf(q *flotillav1.Request) machine.Command {
	r, err := requests.Decode(q, c.server.options.sharding(), nil)
	if err != nil {
		c.Fatal(err)
	}
	return r.Command()
}

func (c *tableCell) lock() { c.apply(c.commandOf(c.nextPrepare())) }

// unlock commits the transaction. With locksAgain, the next one has the key before any reader runs, unless the leader
// holds it back.
func (c *tableCell) unlock() {
	entry := []machine.Command{c.commandOf(c.txns.resolveRequest(c.prepare, flotillav1.Txn_COMPARED))}
	switch {
	case !c.locksAgain:
		c.prepare = nil
	case c.has("leader"):
		c.txns.wantPending(c.txns.doAsync(c.nextPrepare()))
	default:
		entry = append(entry, c.commandOf(c.nextPrepare()))
	}
	c.apply(entry...)
}

// read submits the request, and commits transactions while it waits. It describes what happened.
func (c *tableCell) read() string {
	ctx, q := c.Context(), c.request
	q.Group, q.Follower, q.Nearby = uint64(c.id), c.has("follower"), c.has("nearby")
	if c.has("stale") {
		q.Consistency, q.StalenessMs = flotillav1.Consistency_STALE, 1000
	}
	if c.has("filtered") {
		caller := new(testCaller)
		rules, _ := access.Edit("app", "", []string{"on", "~key*", "+@all"})
		caller.user.Store(access.Parse("app", rules))
		ctx = access.WithCaller(ctx, caller)
	}
	synctest.Wait()
	c.follows.Store(!c.has("leader"))
	responses := make(chan *flotillav1.Response, 1)
	c.server.Submit(ctx, []*flotillav1.Request{q}, func(r *flotillav1.Response) { responses <- r })
	if synctest.Wait(); len(responses) > 0 {
		return c.describe(<-responses)
	}
	for range 10 {
		if c.prepare != nil {
			c.unlock()
		}
		if synctest.Wait(); len(responses) > 0 || c.prepare == nil {
			return "waits, then " + c.describe(<-responses)
		}
	}
	return "starves"
}

// describe returns what a response says about tableKey.
func (c *tableCell) describe(r *flotillav1.Response) string {
	if r.Code != flotillav1.Code_OK {
		c.Log(r)
		return describeTableRefusal(r)
	}
	results := r.Results
	for _, part := range r.Parts {
		results = append(results, part.Results...)
	}
	if c.has("frame") {
		answer, _, _ := frame.CutAnswer(r.Frame)
		if len(answer) == 0 {
			return "refused"
		}
		var result frame.Result
		result.Cut(answer)
		results = append(results, &flotillav1.Result{Status: flotillav1.Result_Status(result.Status), Value: result.Value})
	}
	last := results[len(results)-1]
	value, isAbsent, isHash := last.Value, last.Status == flotillav1.Result_ABSENT, last.Status == flotillav1.Result_WRONG_TYPE
	switch {
	case c.has("later") && r.FurtherDone == 0:
		return "stops"
	case c.has("scan") && len(last.Pairs) == 0:
		isAbsent = last.Count == 0
	case c.has("scan"):
		value, isHash = last.Pairs[0].Value, last.Pairs[0].Type != 0
	case c.has("program") || c.has("framed-command"):
		got, _ := reply.Decode(value)
		value, isAbsent, isHash = append(got.Data, got.Text...), got.Kind == reply.KindNull, strings.Contains(got.Text, "WRONGTYPE")
	}
	switch {
	case isAbsent:
		return "absent"
	case isHash:
		return "hash"
	case len(value) >= len(tableLongValue):
		return fmt.Sprint(len(value), " bytes")
	}
	return string(value)
}

// describeTableRefusal returns the parts of a refusal on which clients act.
func describeTableRefusal(r *flotillav1.Response) string {
	text := r.Code.String()
	if r.LeaderOnly {
		text += " leader_only"
	}
	if r.NeedBytes >= uint64(len(tableLongValue)) {
		text += " need_bytes"
	}
	if strings.HasPrefix(r.Message, protocol.DamagedPrefix) {
		text += " damaged"
	}
	for _, part := range r.Parts {
		text += fmt.Sprint(" parts=", part.Shard)
	}
	return text
}
