package shardkv

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A batch whose programs use keys of several groups is a transaction on several shards, which the node's client
// carries out. This group is the home: it decides, and records the replies with the decision. So it has to be the
// group with the highest ID among those of the keys. If it is not, the client has to send the program to that one.

// runElsewhere notes that another group runs programs on keys of this one. If this group ran others on them, each
// would make those of the other run without effect.
func (t *transactions) runElsewhere(cmd *machine.Prepare, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range cmd.Parts {
		cmd.Parts[i].EachKey(func(key []byte) { t.homes.Note(key, cmd.Home.Shard, now) })
	}
}

// ranElsewhere returns a shard of the group that has lately run programs on a key of this one.
func (t *transactions) ranElsewhere(key []byte, now time.Time) (home shardmap.ShardID, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.homes.Find(key, now)
}

// canBeHome reports whether this group can commit a program that uses keys of several groups. If not, it closes
// the program's number, and answers which shard has to be the home.
func (s *Server) canBeHome(host Host, g *group, p *program) bool {
	home, at := g.id, p.Shard
	for _, key := range p.Keys {
		shard := s.shardOf(key)
		owner := s.owner(shard)
		if here, _, _, known := g.machine.owned.now(shard); known && here.state == machine.ShardHandedOff {
			owner = here.peer // the map may not say so yet
		}
		if owner > home {
			home, at = owner, shard
		}
		if last, known := g.txns.ranElsewhere(key, s.now()); known && !p.Reads && s.owner(last) > home {
			home, at = s.owner(last), last
		}
	}
	if home == g.id {
		return true
	}
	if p.Reads { // nothing is recorded, so any group can be the home, but only if no other program is with it
		p.Alone = true
		return true
	}
	elsewhere := &flotillav1.Response{Code: flotillav1.Code_ELSEWHERE, Message: "the program uses keys of a group with a higher ID", Parts: []*flotillav1.TxnAnswer{{Shard: uint64(at)}}}
	if p.Session.Seq == 0 {
		s.answer(callOf(p), elsewhere)
		return false
	}
	closing := &machine.Outcome{Shard: p.Shard, ID: p.Session.ID, Seq: p.Session.Seq}
	host.Propose(g.id, machine.EncodeCommand(closing), func(res multiraft.Result) {
		switch a, _ := res.Value.(*machine.Answer); {
		case res.Err != nil:
			s.answer(callOf(p), s.failure(host, g.id, res.Err))
		case a.Outcome == machine.OutcomeNotApplied:
			s.answer(callOf(p), elsewhere)
		case a.Outcome == machine.OutcomeExpired: // asked again, the group says when the next session may begin
			s.answerRecorded(host, g, p, func(answered bool) {
				if !answered {
					s.answer(callOf(p), busy("the session has ended"))
				}
			})
		default: // an earlier attempt has taken effect, or the group refuses
			a.Outcome = 0
			s.answer(callOf(p), requests.EncodeAnswer(a, callOf(p).id))
		}
	})
	return false
}

// fetch reads the keys that the programs of a batch name and that it does not have yet, and then runs the batch. It
// returns false if there is nothing to read, so that the batch can run at once.
func (s *Server) fetch(b *batch) (later bool) {
	if s.options.Send == nil {
		s.answerFailed(b, b.Programs, nil, busy("this node cannot reach the groups of other shards"))
		return true
	}
	b.PrepareFetch()
	missing := s.missing(b)
	if len(missing) == 0 {
		return false
	}
	b.Fetches++
	most := fetchedTogether
	if !b.Exact { // then a shard that moves delays only the keys near it
		slices.SortFunc(missing, func(a, b []byte) int { return cmp.Compare(s.shardOf(a), s.shardOf(b)) })
		most = fetchedApart
	}
	f := &fetch{server: s, batch: b, later: slices.Collect(slices.Chunk(missing, most))}
	f.left = len(f.later)
	b.Mixed = b.Mixed || f.left > 1
	for range min(f.left, fetchesAtOnce) {
		f.ask()
	}
	return true
}

// missing are the keys that a batch lacks, except those that the node remembers.
func (s *Server) missing(b *batch) (missing [][]byte) {
	keys := &batchKeys{server: s, batch: b, time: s.programTime(*s.host.Load(), b.group)}
	for _, p := range b.Programs {
		for _, key := range p.Keys {
			if !b.Lacks(key, keys) {
				continue
			}
			if _, known := keys.remembered(key); !known {
				b.Fetched[string(key)] = keyspace.Stored{}
				missing = append(missing, key)
			}
		}
	}
	return missing
}

// How many keys a batch reads with one request.
const (
	fetchedTogether = 16_384 // as of one time, if that matters
	fetchedApart    = 1_024  // otherwise
)

// fetchesAtOnce is how many such requests a batch has at a time. Each answer may have 64 MiB of values.
const fetchesAtOnce = 4

// fetch is a read of the keys that a batch lacks.
type fetch struct {
	server *Server
	batch  *batch

	mu     sync.Mutex // guards what follows, and what the batch has fetched
	later  [][][]byte // the keys of requests that were not sent yet
	left   int        // requests without an answer, including those
	bytes  int
	short  bool // of memory
	failed *flotillav1.Response
}

// ask sends the next request, if there is one.
func (f *fetch) ask() {
	f.mu.Lock()
	if len(f.later) == 0 {
		f.mu.Unlock()
		return
	}
	keys := f.later[0]
	f.later = f.later[1:]
	f.mu.Unlock()
	q := &flotillav1.Request{TimeoutMs: batches.AcrossTimeoutMs}
	for _, key := range keys {
		q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key, AnyType: true}}})
	}
	f.server.options.Send(q, func(a *flotillav1.Response, err error) { f.answered(keys, a, err) })
}

// answered takes the answer to a request, and sends the next one. After the last one, the batch runs.
func (f *fetch) answered(keys [][]byte, a *flotillav1.Response, err error) {
	f.mu.Lock()
	f.left--
	f.take(keys, a, err)
	if f.failed != nil || f.short {
		f.left -= len(f.later)
		f.later = nil
	}
	left, why, programs := f.left, f.failed, f.batch.Programs
	f.mu.Unlock()
	switch {
	case left > 0:
		f.ask()
	case why == nil && f.short:
		for _, p := range programs {
			p.Large = true
		}
		f.server.endBatch(f.batch, programs)
	case why == nil:
		f.server.startBatch(f.batch)
	case why.Code == flotillav1.Code_INVALID && len(programs) > 1: // one may have asked for too much
		f.server.runApart(f.batch, programs, nil)
	default:
		f.server.answerFailed(f.batch, programs, nil, why)
	}
}

// take keeps the keys that were read. f.mu is held.
func (f *fetch) take(keys [][]byte, a *flotillav1.Response, err error) {
	if err == nil && len(a.GetResults()) != len(keys) {
		err = errors.New("the answer does not fit the request")
	}
	switch {
	case f.failed != nil || f.short:
		return
	case err != nil && hopeless(err) && len(keys) > 1: // together their values are too large for an answer
		f.later = append(f.later, keys[:len(keys)/2], keys[len(keys)/2:])
		f.left += 2
		f.batch.Mixed = true
		return
	case err != nil:
		f.failed = failed(err)
		if f.failed.Code == flotillav1.Code_UNKNOWN { // a read has no effect
			f.failed.Code = flotillav1.Code_BUSY
		}
		return
	}
	for i, result := range a.GetResults() {
		if result.GetStatus() != flotillav1.Result_ABSENT {
			f.batch.Fetched[string(keys[i])] = keyspace.Stored{Version: result.Version, Expires: result.ExpireAtMs, Kind: keyspace.Kind(result.Type), Body: result.Value}
			f.bytes += len(result.Value)
		}
	}
	f.short = f.batch.Memory.Grant(f.bytes) < f.bytes
	if f.bytes > limits.RequestWorkBytesMax {
		f.failed = invalid("the commands read more than %d MiB of values: ask for less at once", limits.RequestWorkBytesMax>>20)
	}
}

// runApart ends a batch that was refused, and runs its programs again, each in a batch of its own. What holds for one of
// them may not hold for the others.
func (s *Server) runApart(b *batch, refused, again []*program) {
	for _, p := range refused {
		p.Alone = true
	}
	s.endBatch(b, append(refused, again...))
}

// commitAcross commits the changes of a batch in all groups.
func (s *Server) commitAcross(host Host, b *batch, entry *machine.ProgramBatch, done, again []*program) {
	changes := slices.ContainsFunc(entry.Parts, func(p machine.TxnPart) bool { return len(p.Ops) > 0 })
	if !changes && !b.Exact && !b.Again { // it may be that nothing needs to be locked
		batches.Learn(entry, done)
		b.RestartExactly(append(done, again...))
		for _, p := range b.Programs {
			callOf(p).phase.CompareAndSwap(callRuns, callWaits)
		}
		s.startBatch(b)
		return
	}
	if !changes && !b.Mixed { // all was read at the same time, so only the numbers are left to be recorded
		entry.Parts = nil
		if len(entry.Programs) > 0 {
			s.commitHere(host, b, entry, done, again)
			return
		}
		s.committed(host, b, done)
		s.endBatch(b, again)
		return
	}
	b.CompareContents(entry)
	s.options.Send(requestOf(entry), func(a *flotillav1.Response, err error) {
		s.remember(b, err == nil && a.GetCompared())
		switch {
		case err != nil && len(done) > 1 && hopeless(err):
			s.runApart(b, done, again)
		case err != nil:
			s.answerFailed(b, done, again, failed(err))
		case a.GetCompared():
			s.committed(host, b, done)
			s.endBatch(b, again)
		default:
			batches.Failed(entry, done)
			for _, p := range done {
				p.Alone = p.Alone || p.Tries > triesMax // if a client has repeated a program, both can never commit together
			}
			s.answerRepeated(host, b, done, again)
		}
	})
}

// remember notes what a batch has left in other groups.
func (s *Server) remember(b *batch, committed bool) {
	now := s.now()
	if !committed {
		s.noCopies.Store(now.Add(copyPause).UnixNano())
	}
	s.recent.Note(&b.Batch, committed, func(key []byte) bool { return s.owner(s.shardOf(key)) != b.group.id }, now.UnixMilli())
}

// coded are the errors of the node's client.
type coded interface {
	error
	Code() flotillav1.Code
	NoSpace() bool
}

// hopeless reports whether a request is refused however often it is repeated.
func hopeless(err error) bool {
	var c coded
	return errors.As(err, &c) && (c.Code() == flotillav1.Code_INVALID || c.NoSpace())
}

// failed is the answer to programs if the node's client has failed.
func failed(err error) *flotillav1.Response {
	var c coded
	r := &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: err.Error()}
	switch {
	case !errors.As(err, &c):
	case hopeless(err):
		r.Code, r.NoSpace = flotillav1.Code_INVALID, c.NoSpace()
	case c.Code() != flotillav1.Code_UNKNOWN && c.Code() != flotillav1.Code_INTERNAL:
		r.Code = flotillav1.Code_BUSY
	}
	return r
}

// opBytes is about what it costs to carry out an operation or compare, as if it had so many bytes more.
const opBytes = 64

// requestOf is a batch as a transaction of the node's client.
func requestOf(cmd *machine.ProgramBatch) *flotillav1.Request {
	q, bytes := new(flotillav1.Request), 0
	for _, part := range cmd.Parts {
		for _, c := range part.Compares {
			q.Compares = append(q.Compares, &flotillav1.Compare{Target: flotillav1.Compare_Target(c.Target), Key: c.Key, Version: c.Version, Value: c.Value})
			bytes += opBytes + len(c.Key)
		}
		for i := range part.Ops {
			q.Ops = append(q.Ops, wireOp(&part.Ops[i]))
			bytes += opBytes + len(part.Ops[i].Key) + len(part.Ops[i].Value)
		}
	}
	for _, p := range cmd.Programs {
		q.Programs = append(q.Programs, &flotillav1.ProgramAnswer{
			Shard: uint64(p.Shard), Compared: p.Compared, Replies: p.Replies,
			Session: &flotillav1.Session{ClientId: p.Session.ID.Client, BirthMs: p.Session.ID.Birth, Seq: p.Session.Seq, Lowest: p.Session.Lowest},
		})
	}
	q.TimeoutMs = batches.AcrossTimeoutMs + uint32(limits.ExtraTime(bytes).Milliseconds())
	return q
}

func wireOp(o *machine.Op) *flotillav1.Op {
	switch o.Kind {
	case machine.OpDelete:
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: o.Key}}}
	case machine.OpSplice:
		return &flotillav1.Op{Op: &flotillav1.Op_Splice{Splice: &flotillav1.Splice{Key: o.Key, Type: uint32(o.Type), ExpireAtMs: o.ExpireAt, From: o.From, Cut: o.Cut, Insert: o.Value}}}
	case machine.OpExpire:
		return &flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: o.Key, ExpireAtMs: o.ExpireAt}}}
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: o.Key, Value: o.Value, Type: uint32(o.Type), ExpireAtMs: o.ExpireAt}}}
}

// answerRepeated decides what follows if a batch was refused: another client has written one of its keys, or one of its
// programs was answered before. Such a program gets its recorded answer. The others run again.
func (s *Server) answerRepeated(host Host, b *batch, done, again []*program) {
	var mu sync.Mutex // guards what follows
	left, back := len(done), []*program(nil)
	if left == 0 {
		s.endBatch(b, again)
	}
	for _, p := range done {
		s.answerRecorded(host, b.group, p, func(answered bool) {
			mu.Lock()
			if !answered {
				back = append(back, p)
			}
			left--
			last := left == 0
			mu.Unlock()
			if last {
				s.endBatch(b, append(back, again...))
			}
		})
	}
}

// answerRecorded answers a program if its number was answered before.
func (s *Server) answerRecorded(host Host, g *group, p *program, done func(answered bool)) {
	if p.Session.Seq == 0 {
		done(false)
		return
	}
	never := machine.TxnPart{Shard: p.Shard, Compares: []machine.Compare{machine.VersionIs([]byte{0}, ^uint64(0))}}
	ask := &machine.ProgramBatch{Programs: []machine.Program{{Shard: p.Shard, Session: p.Session}}, Parts: []machine.TxnPart{never}}
	host.Propose(g.id, machine.EncodeCommand(ask), func(res multiraft.Result) {
		a, _ := res.Value.(*machine.Answer)
		switch {
		case res.Err != nil:
			s.answer(callOf(p), s.failure(host, g.id, res.Err))
		case a.Replayed || a.Refused != machine.CodeOK:
			s.answer(callOf(p), requests.EncodeAnswer(a, callOf(p).id))
		default:
			done(false)
			return
		}
		done(true)
	})
}

// batchKeys reads keys for a batch, as this node knows them.
type batchKeys struct {
	server *Server
	batch  *batch
	time   int64
	own    statestore.Reader // of the batch's group
	key    []byte            // scratch
}

var _ batches.Keys = (*batchKeys)(nil)

// Shard implements batches.Keys.
func (x *batchKeys) Shard(key []byte) shardmap.ShardID { return x.server.shardOf(key) }

// Serves implements batches.Keys.
func (x *batchKeys) Serves(shard shardmap.ShardID) bool {
	return x.batch.group.machine.owned.serves(shard)
}

// IsHigher implements batches.Keys.
func (x *batchKeys) IsHigher(shard shardmap.ShardID) bool {
	return x.server.owner(shard) > x.batch.group.id
}

// Level implements batches.Keys.
func (x *batchKeys) Level() uint32 { return x.batch.group.machine.level.Load() }

// Read implements batches.Keys.
func (x *batchKeys) Read(name []byte) (stored keyspace.Stored, from batches.Origin, err error) {
	g, shard := x.batch.group, x.Shard(name)
	owner, _, _, known := g.machine.owned.now(shard)
	if !known || !owner.state.Serves() {
		if stored, known := x.remembered(name); known {
			return stored, batches.Read, nil
		}
		_, fetched := x.batch.Fetched[string(keyname.Owner(name))]
		g, owner = x.copyOf(shard)
		if g == nil || fetched && keyname.IsPage(name) { // the copy of a page may be older than its key
			return keyspace.Stored{}, batches.Unread, nil
		}
	}
	if !x.batch.lock(name) {
		return keyspace.Stored{}, batches.Busy, nil
	}
	get := x.own.Get
	if g != x.batch.group {
		get = g.replica.Get
	}
	x.key = machine.AppendValueKey(x.key[:0], shard, owner.incarnation, name)
	value, there, err := get(x.key)
	if err != nil || !there {
		return keyspace.Stored{}, batches.Read, err
	}
	record, err := machine.DecodeRecord(value)
	if err != nil || record.Expires != 0 && record.Expires <= x.time {
		return keyspace.Stored{}, batches.Read, err
	}
	return keyspace.Stored{Version: record.Version, Expires: record.Expires, Kind: keyspace.Kind(record.Type), Body: record.Value}, batches.Read, nil
}

// remembered returns a key of another group as a batch of this node has left it.
func (x *batchKeys) remembered(key []byte) (stored keyspace.Stored, known bool) {
	if x.guessed(x.Shard(key)) == 0 {
		return keyspace.Stored{}, false
	}
	stored, known = x.server.recent.Get(string(key), x.time)
	known = known && x.batch.lock(key)
	if known {
		x.batch.Fetched[string(key)] = stored
	}
	return stored, known
}

// guessed is the group of a shard if the batch may use what this node knows of its keys, 0 if not. If the group has a
// higher ID, the program has to go there.
func (x *batchKeys) guessed(shard shardmap.ShardID) raft.GroupID {
	if owner := x.server.owner(shard); x.batch.Fetched != nil && !x.batch.Exact && owner < x.batch.group.id {
		return owner
	}
	return 0
}

// copyPause is how long replicas are not asked after a batch has failed. By then they know all that was there.
const copyPause = 50 * time.Millisecond

// copyOf is this node's replica of another group that serves a shard, nil if the batch cannot use it. It may lag by
// some milliseconds. So it is only asked for keys that a program does not name: its client has rarely written them
// just before.
func (x *batchKeys) copyOf(shard shardmap.ShardID) (*group, ownedShard) {
	if g := x.server.group(x.guessed(shard)); g != nil && x.server.now().UnixNano() > x.server.noCopies.Load() {
		if owner, locked, _, known := g.machine.owned.now(shard); known && !locked && owner.state.Serves() {
			return g, owner
		}
	}
	return nil, ownedShard{}
}

// programTime is the time at which programs run. No entry that is proposed now has an earlier one, unless
// the leader changes.
func (s *Server) programTime(host Host, g *group) int64 {
	time, clock := g.machine.owned.groupTime(), host.GroupClock(g.id)
	if clock != 0 && machine.Ahead(g.machine.level.Load(), time, clock) && !g.machine.isAhead(clock) {
		return clock // the next entry sets the time back
	}
	return max(time, clock)
}
