package resp

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// model is an in-memory backend that implements kv.proto as plainly as possible. It has several workers, so concurrent
// requests take effect in any order, as in a cluster.
type model struct {
	keyWatchers keyWatchers
	shards      []modelShard
	shardMap    *shardmap.Map
	pubsub      *pubsub.Hub
	work        chan func()
	workers     sync.WaitGroup
	noMap       atomic.Bool
	// mapCalls counts the calls of Map while noMap is true.
	mapCalls atomic.Int32

	mu sync.Mutex
	// requests counts the requests that a worker has taken.
	requests int
	ops      int
	// fail, if set, is called for each request. If it returns a response or an error, the request is not run.
	fail func(*flotillav1.Request) (*flotillav1.Response, error)
	// hold, if set, delays all responses until it is closed.
	hold chan struct{}
}

type modelShard struct {
	mu sync.Mutex
	// lastVersion is the latest version in the shard.
	lastVersion uint64
	keys        map[string]modelEntry
	// lastPuts has the latest version of each key, even if the key is gone.
	lastPuts map[string]uint64
}

type modelEntry struct {
	value       []byte
	kind        keyspace.Kind
	version     uint64
	expiresAtMs int64
}

const modelGroups = 4

// modelResponseMax is the size limit of a response, as in a real cluster.
const modelResponseMax = limits.RequestResultBytesMax

// newModel returns a model with the given numbers of shards and worker goroutines.
func newModel(shards, workers int) *model {
	m := &model{pubsub: pubsub.New(pubsub.Options{}), shards: make([]modelShard, shards), work: make(chan func(), 1<<16)}
	m.shardMap = &shardmap.Map{Revision: 1, Level: protocol.Highest, Shards: make([]shardmap.Assignment, shards)}
	for i := range m.shards {
		m.shardMap.Shards[i].Group = raft.GroupID(2 + i%modelGroups)
		m.shards[i].keys = make(map[string]modelEntry)
		m.shards[i].lastPuts = make(map[string]uint64)
	}
	for range workers {
		m.workers.Add(1)
		go func() {
			defer m.workers.Done()
			for f := <-m.work; f != nil; f = <-m.work {
				f()
			}
			m.work <- nil // This stops the next worker.
		}()
	}
	return m
}

// close stops the workers. The channel stays open, because a response may still cause another request.
func (m *model) close() {
	m.work <- nil
	m.workers.Wait()
}

func (m *model) Map() *shardmap.Map {
	if m.noMap.Load() {
		m.mapCalls.Add(1)
		return nil
	}
	return m.shardMap
}

func (m *model) Info() Info {
	keys := int64(0)
	for i := range m.shards {
		s := &m.shards[i]
		s.mu.Lock()
		keys += int64(len(s.keys))
		s.mu.Unlock()
	}
	return Info{ClusterID: "0b5cf2a4-1ee2-4b92-a5c5-9b7c9e3f3a10", NodeID: 1, NodeName: "model", Keys: keys}
}

func (m *model) Identity() Info                  { return m.Info() }
func (m *model) Leader(raft.GroupID) raft.NodeID { return 1 }
func (m *model) NewLane() Lane                   { return opsLane(m.Submit) }

// opsLane is a Lane for a backend that knows only operations. It gets the commands of a frame as a spread request.
type opsLane func(*flotillav1.Request, func(*flotillav1.Response, error))

func (opsLane) SetSerial() {}

func (opsLane) ReadTogether(_ time.Duration, _ snapshot.Scope, read func(*snapshot.Snapshot) error) error {
	return read(nil)
}

func (submit opsLane) Submit(req *flotillav1.Request, done func(*flotillav1.Response, error)) {
	if len(req.Frame) == 0 {
		submit(req, done)
		return
	}
	q := &flotillav1.Request{Id: req.Id, Spread: true, Session: req.Session, Owner: req.Owner, TimeoutMs: req.TimeoutMs, GraceMs: req.GraceMs, ReplyBytes: req.ReplyBytes}
	// ends has the index after the last operation of each command.
	var ends []int
	for _, command := range frame.Commands(bytes.Clone(req.Frame)) {
		q.Shard = uint64(command.Shard)
		if command.Kind&frame.Writes != 0 {
			q.ReplyBytes = frame.CommandBytesMax // A group refuses a write with a larger reply in a frame.
		}
		q.Ops, _ = wire.AppendOps(q.Ops, command)
		ends = append(ends, len(q.Ops))
	}
	submit(q, func(resp *flotillav1.Response, err error) {
		switch {
		case resp.GetCode() == flotillav1.Code_INVALID, resp.GetNeedBytes() > 0:
			resp = &flotillav1.Response{Compared: true, Frame: frame.Refusals(len(ends))}
		case err == nil && resp.Code == flotillav1.Code_OK:
			results, begin := resp.Results, 0
			resp = &flotillav1.Response{Compared: true}
			for _, end := range ends {
				if end <= len(results) {
					resp.Frame, begin = wire.AppendAnswer(resp.Frame, results[begin:end]), end
				}
			}
		}
		done(resp, err)
	})
}

func (m *model) Submit(req *flotillav1.Request, done func(*flotillav1.Response, error)) {
	m.work <- func() {
		m.mu.Lock()
		m.requests++
		m.ops += len(req.Ops)
		fail := m.fail
		hold := m.hold
		m.mu.Unlock()
		if hold != nil {
			<-hold
		}
		if fail != nil {
			if resp, err := fail(req); resp != nil || err != nil {
				done(resp, err)
				return
			}
		}
		keys := requestKeys(req)
		versionsBefore := m.versions(keys)
		answer := m.do(req)
		for i, version := range m.versions(keys) {
			if version != versionsBefore[i] {
				m.keyWatchers.notify(keys[i : i+1])
			}
		}
		done(answer, nil)
	}
}

// versions returns the version of each key, or 0 if the key is absent.
func (m *model) versions(keys [][]byte) []uint64 {
	versions := make([]uint64, len(keys))
	for i, key := range keys {
		s := m.shardOf(key)
		s.mu.Lock()
		versions[i] = s.keys[string(key)].version
		s.mu.Unlock()
	}
	return versions
}

func (m *model) do(req *flotillav1.Request) *flotillav1.Response {
	if req.GetTxn().GetStep() == flotillav1.Txn_READ {
		return m.shards[req.Shard].readAbsent(req.Txn.Parts[0])
	}
	if err := m.check(req); err != nil {
		return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: err.Error()}
	}
	defer m.lock(req)()
	resp := &flotillav1.Response{Compared: true}
	for _, c := range req.Compares {
		resp.Compared = resp.Compared && m.shardOf(c.Key).holds(c)
	}
	ops := req.Ops
	if !resp.Compared {
		ops = req.Otherwise
	}
	if len(ops) > 0 && ops[0].GetRun() != nil {
		resp.Results = m.run(ops)
		return resp
	}
	if size := uint64(m.answerBytes(ops)); !onlyGets(req) && req.ReplyBytes > 0 && size > req.ReplyBytes && size <= modelResponseMax {
		return &flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: size}
	}
	if m.answerBytes(ops) > modelResponseMax {
		return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "the answer is too large"}
	}
	for _, op := range ops {
		s := &m.shards[req.Shard]
		if key, ok := wire.OpKey(op); ok {
			s = m.shardOf(key)
		}
		r := s.apply(op)
		resp.Results = append(resp.Results, r)
	}
	return resp
}

func (s *modelShard) readAbsent(p *flotillav1.TxnPart) *flotillav1.Response {
	s.mu.Lock()
	defer s.mu.Unlock()
	answer := &flotillav1.TxnAnswer{Shard: p.Shard, Writes: s.lastVersion}
	for _, op := range p.Ops {
		if p.Check {
			answer.Changed = answer.Changed || s.lastPuts[string(op.GetGet().Key)] > p.Since
		} else {
			answer.Results = append(answer.Results, s.get(op.GetGet()))
		}
	}
	return &flotillav1.Response{Parts: []*flotillav1.TxnAnswer{answer}}
}

// answerBytes returns the total size of the values that the gets in ops return.
func (m *model) answerBytes(ops []*flotillav1.Op) (size int) {
	for _, op := range ops {
		if get := op.GetGet(); get != nil && !get.NoValue {
			size += len(m.shardOf(get.Key).keys[string(get.Key)].value)
		}
	}
	return size
}

func (m *model) shardOf(key []byte) *modelShard {
	return &m.shards[shardmap.Shard(key, len(m.shards))]
}

// lock locks all shards of a request, so that it takes effect atomically.
func (m *model) lock(req *flotillav1.Request) (unlock func()) {
	shards := []shardmap.ShardID{shardmap.ShardID(req.Shard)}
	for _, key := range requestKeys(req) {
		shards = append(shards, shardmap.Shard(key, len(m.shards)))
	}
	if len(req.Ops) > 0 && req.Ops[0].GetRun() != nil {
		// Commands may use any keys.
		for i := range m.shards {
			shards = append(shards, shardmap.ShardID(i))
		}
	}
	shards = pipeline.DistinctShards(shards)
	for _, s := range shards {
		m.shards[s].mu.Lock()
	}
	return func() {
		for _, s := range shards {
			m.shards[s].mu.Unlock()
		}
	}
}

// check refuses the requests that a real cluster refuses. It also refuses keys outside the request's shard, to detect
// wrong routing.
func (m *model) check(req *flotillav1.Request) error {
	if req.Shard >= uint64(len(m.shards)) {
		return fmt.Errorf("no shard %d", req.Shard)
	}
	if len(req.Ops) == 0 {
		return fmt.Errorf("no ops")
	}
	if n := len(req.Ops) + len(req.Otherwise) + len(req.Compares); n > limits.RequestOpsMax {
		return fmt.Errorf("%d operations and compares", n)
	}
	keys := requestKeys(req)
	isCrossShard := slices.ContainsFunc(keys, func(key []byte) bool {
		return shardmap.Shard(key, len(m.shards)) != shardmap.Shard(keys[0], len(m.shards))
	})
	if isCrossShard && len(req.Compares) > 0 && onlyGets(req) {
		return fmt.Errorf("a read of several shards with conditions")
	}
	for _, key := range keys {
		if len(key) == 0 || len(key) > limits.KeyBytesMax {
			return fmt.Errorf("key of %d bytes", len(key))
		}
		if s := shardmap.Shard(key, len(m.shards)); !isCrossShard && uint64(s) != req.Shard {
			return fmt.Errorf("key %q is of shard %d, not %d", key, s, req.Shard)
		}
	}
	return nil
}

func requestKeys(req *flotillav1.Request) [][]byte {
	var keys [][]byte
	for _, c := range req.Compares {
		keys = append(keys, c.Key)
	}
	for _, op := range slices.Concat(req.Ops, req.Otherwise) {
		for _, key := range pipeline.Keys(op) {
			if key != nil {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// run runs commands one after another, as a leader does. All shards are locked.
func (m *model) run(ops []*flotillav1.Op) (results []*flotillav1.Result) {
	space := keyspace.New(m, time.Now().UnixMilli())
	env := &commands.Env{Space: space, Random: rand.New(rand.NewPCG(rand.Uint64(), 1))}
	// sources holds the scripts of this request by their SHA1.
	sources := make(map[string][]byte)
	isRead := !slices.ContainsFunc(ops, wire.IsWrite)
	for _, op := range ops {
		space.Select(int(op.GetRun().Database))
		r := runAsLeader(script.Caller{IsTrial: isRead}, env, op.GetRun().Args, sources)
		changes, messages := space.Take()
		if len(messages) > 0 {
			published := make(chan []int)
			m.pubsub.PublishAll(messages, func(receivers []int) { published <- receivers })
			r = reply.Int(int64((<-published)[0]))
		}
		if len(changes) > 0 && op.GetRun().Reads && !op.GetRun().IsTrial {
			panic(fmt.Sprintf("%q writes", op.GetRun().Args))
		}
		for _, c := range changes {
			m.shardOf(c.Key).change(c)
		}
		results = append(results, &flotillav1.Result{Value: r.Append(nil)})
	}
	return results
}

func runAsLeader(caller script.Caller, env *commands.Env, args [][]byte, sources map[string][]byte) reply.Reply {
	c := catalog.FindAtLeader(args)
	if c == nil || c.Group != "scripting" {
		return commands.Run(env, args)
	}
	source := args[1]
	if strings.HasPrefix(c.Name, "evalsha") {
		source = sources[string(source)]
	} else {
		sources[script.SHA1(source)] = source
	}
	s, fault := script.Compile(string(source))
	if fault != "" {
		panic(fault)
	}
	n, _ := syntax.ParseInt(args[2])
	r, undo := caller.Run(s, env, args[3:3+n], args[3+n:], script.Options{ReadOnly: c.Reads()})
	if undo {
		env.Space.Undo()
	}
	return r
}

// Load implements keyspace.Source.
func (m *model) Load(key []byte) (keyspace.Stored, bool, error) {
	e, _ := m.shardOf(key).find(key)
	return keyspace.Stored{Version: e.version, Expires: e.expiresAtMs, Kind: e.kind, Body: e.value}, true, nil
}

// List implements keyspace.Lister.
func (m *model) List(prefix []byte) (names [][]byte, known bool) {
	for i := range m.shards {
		for key := range m.shards[i].keys {
			if _, exists := m.shards[i].find([]byte(key)); exists && hasPrefixInDB(key, prefix) {
				names = append(names, []byte(key))
			}
		}
	}
	return names, true
}

func (s *modelShard) change(c keyspace.Change) {
	s.lastVersion++
	if c.Deleted {
		delete(s.keys, string(c.Key))
		return
	}
	e := modelEntry{value: c.Body, kind: c.Kind, version: s.lastVersion, expiresAtMs: c.Expires}
	if c.Expiry {
		e.value, e.kind = s.keys[string(c.Key)].value, s.keys[string(c.Key)].kind
	}
	s.keys[string(c.Key)] = e
	s.lastPuts[string(c.Key)] = s.lastVersion
}

// hasWrongType reports whether an operation on strings finds a key of another kind.
func (s *modelShard) hasWrongType(op *flotillav1.Op) bool {
	key, _ := wire.OpKey(op)
	e, _ := s.find(key)
	getsValue := op.GetGet() != nil && !op.GetGet().NoValue
	return e.kind != keyspace.KindString && (getsValue || op.GetPut().GetPrevious() ||
		op.GetAppend() != nil || op.GetIncr() != nil || op.GetDelete().GetPrevious())
}

func onlyGets(req *flotillav1.Request) bool {
	return !slices.ContainsFunc(req.Ops, func(op *flotillav1.Op) bool { return op.GetGet() == nil })
}

func (s *modelShard) find(key []byte) (modelEntry, bool) {
	e, ok := s.keys[string(key)]
	if ok && e.expiresAtMs != 0 && e.expiresAtMs <= time.Now().UnixMilli() {
		delete(s.keys, string(key))
		return modelEntry{}, false
	}
	return e, ok
}

func (s *modelShard) holds(c *flotillav1.Compare) bool {
	e, ok := s.find(c.Key)
	switch c.Target {
	case flotillav1.Compare_EXISTS:
		return ok
	case flotillav1.Compare_ABSENT:
		return !ok
	case flotillav1.Compare_VERSION:
		return e.version == c.Version
	}
	return ok && bytes.Equal(e.value, c.Value)
}

func (s *modelShard) apply(op *flotillav1.Op) *flotillav1.Result {
	if s.hasWrongType(op) {
		return &flotillav1.Result{Status: flotillav1.Result_WRONG_TYPE}
	}
	switch o := op.Op.(type) {
	case *flotillav1.Op_Get:
		return s.get(o.Get)
	case *flotillav1.Op_Put:
		return s.put(o.Put)
	case *flotillav1.Op_Delete:
		return s.delete(o.Delete)
	case *flotillav1.Op_Append:
		return s.append(o.Append)
	case *flotillav1.Op_Incr:
		return s.incr(o.Incr)
	case *flotillav1.Op_Expire:
		return s.expire(o.Expire)
	case *flotillav1.Op_Scan:
		return s.scan(o.Scan)
	case *flotillav1.Op_Clear:
		return s.clear(o.Clear)
	}
	return &flotillav1.Result{}
}

func (s *modelShard) get(g *flotillav1.Get) *flotillav1.Result {
	e, ok := s.find(g.Key)
	if !ok {
		return &flotillav1.Result{Status: flotillav1.Result_ABSENT}
	}
	r := &flotillav1.Result{Version: e.version, Existed: true, ExpireAtMs: e.expiresAtMs}
	if g.NoValue {
		r.Number = int64(len(e.value))
	} else {
		r.Value = slices.Clone(e.value)
	}
	return r
}

// store writes an entry under a new version.
func (s *modelShard) store(key, value []byte, expiresAtMs int64) uint64 {
	s.lastVersion++
	s.keys[string(key)] = modelEntry{value: slices.Clone(value), version: s.lastVersion, expiresAtMs: expiresAtMs}
	s.lastPuts[string(key)] = s.lastVersion
	return s.lastVersion
}

func (s *modelShard) put(p *flotillav1.Put) *flotillav1.Result {
	e, ok := s.find(p.Key)
	isMet := true
	switch p.Condition {
	case flotillav1.Put_IF_ABSENT:
		isMet = !ok
	case flotillav1.Put_IF_PRESENT:
		isMet = ok
	}
	if !isMet {
		r := &flotillav1.Result{Status: flotillav1.Result_CONDITION_FAILED, Version: e.version, Existed: ok}
		if p.Previous {
			r.Value = e.value
		}
		return r
	}
	if len(p.Value) > limits.ValueBytesMax {
		return &flotillav1.Result{Status: flotillav1.Result_TOO_LARGE}
	}
	expiresAtMs := p.ExpireAtMs
	if p.TtlMs != 0 {
		expiresAtMs = time.Now().UnixMilli() + p.TtlMs
	}
	if p.KeepTtl {
		expiresAtMs = e.expiresAtMs
	}
	r := &flotillav1.Result{Existed: ok, ExpireAtMs: expiresAtMs}
	if p.Previous {
		r.Value = e.value
	}
	r.Version = s.store(p.Key, p.Value, expiresAtMs)
	return r
}

func (s *modelShard) delete(d *flotillav1.Delete) *flotillav1.Result {
	e, ok := s.find(d.Key)
	if !ok {
		return &flotillav1.Result{Status: flotillav1.Result_ABSENT}
	}
	delete(s.keys, string(d.Key))
	s.lastVersion++
	r := &flotillav1.Result{Existed: true, Version: s.lastVersion}
	if d.Previous {
		r.Value = e.value
	}
	return r
}

func (s *modelShard) append(a *flotillav1.Append) *flotillav1.Result {
	e, ok := s.find(a.Key)
	if len(e.value)+len(a.Value) > limits.ValueBytesMax {
		return &flotillav1.Result{Status: flotillav1.Result_TOO_LARGE, Existed: ok}
	}
	value := append(slices.Clone(e.value), a.Value...)
	return &flotillav1.Result{Existed: ok, Version: s.store(a.Key, value, e.expiresAtMs), Number: int64(len(value))}
}

func (s *modelShard) incr(i *flotillav1.Incr) *flotillav1.Result {
	e, ok := s.find(i.Key)
	n := int64(0)
	if ok {
		var valid bool
		if n, valid = syntax.ParseInt(e.value); !valid {
			return &flotillav1.Result{Status: flotillav1.Result_NOT_AN_INTEGER}
		}
	}
	overflows := i.By > 0 && n > math.MaxInt64-i.By
	underflows := i.By < 0 && n < math.MinInt64-i.By
	if overflows || underflows {
		return &flotillav1.Result{Status: flotillav1.Result_OVERFLOW}
	}
	n += i.By
	return &flotillav1.Result{Existed: ok, Version: s.store(i.Key, strconv.AppendInt(nil, n, 10), e.expiresAtMs), Number: n}
}

func (s *modelShard) expire(x *flotillav1.Expire) *flotillav1.Result {
	e, ok := s.find(x.Key)
	if !ok {
		return &flotillav1.Result{Status: flotillav1.Result_ABSENT}
	}
	expiresAtMs := x.ExpireAtMs
	if x.TtlMs != 0 {
		expiresAtMs = time.Now().UnixMilli() + x.TtlMs
	}
	orNever := func(expiresAtMs int64) int64 { return cmp.Or(expiresAtMs, math.MaxInt64) }
	failsIfNone := x.IfNone && e.expiresAtMs != 0
	failsIfAny := x.IfAny && e.expiresAtMs == 0
	failsIfLater := x.IfLater && orNever(expiresAtMs) <= orNever(e.expiresAtMs)
	failsIfSooner := x.IfSooner && orNever(expiresAtMs) >= orNever(e.expiresAtMs)
	if failsIfNone || failsIfAny || failsIfLater || failsIfSooner {
		return &flotillav1.Result{Status: flotillav1.Result_CONDITION_FAILED, Existed: true, Version: e.version, ExpireAtMs: e.expiresAtMs}
	}
	if expiresAtMs == e.expiresAtMs {
		return &flotillav1.Result{Existed: true, Version: e.version, ExpireAtMs: expiresAtMs}
	}
	s.change(keyspace.Change{Key: x.Key, Expiry: true, Expires: expiresAtMs})
	return &flotillav1.Result{Existed: true, Version: s.lastVersion, ExpireAtMs: expiresAtMs}
}

// clear clears all databases if the operation has neither a prefix nor a start key, and otherwise one database.
func (s *modelShard) clear(x *flotillav1.Clear) *flotillav1.Result {
	maps.DeleteFunc(s.keys, func(key string, _ modelEntry) bool {
		return len(x.Prefix)+len(x.Start) == 0 || hasPrefixInDB(key, x.Prefix)
	})
	s.lastVersion++
	return &flotillav1.Result{}
}

// hasPrefixInDB reports whether a key has the given prefix, and is in the same database as the prefix.
func hasPrefixInDB(key string, prefix []byte) bool {
	return strings.HasPrefix(key, string(prefix)) && keyname.IsReserved([]byte(key)) == keyname.IsReserved(prefix)
}

func (s *modelShard) scan(x *flotillav1.Scan) *flotillav1.Result {
	var keys []string
	for key := range s.keys {
		if _, ok := s.find([]byte(key)); ok && key >= string(x.Start) && hasPrefixInDB(key, x.Prefix) {
			keys = append(keys, key)
		}
	}
	if x.CountOnly {
		return &flotillav1.Result{Count: uint64(len(keys))}
	}
	slices.Sort(keys)
	limit := int(x.Limit)
	if limit == 0 || limit > 1000 {
		limit = 1000
	}
	r := &flotillav1.Result{}
	for i, key := range keys {
		if i == limit {
			r.Next = []byte(key)
			break
		}
		r.Pairs = append(r.Pairs, &flotillav1.KeyValue{Key: []byte(key)})
	}
	r.Count = uint64(len(r.Pairs))
	return r
}
