package requests

import (
	"bytes"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Request is a validated request: a write, a read, a query for the outcome of a write, or a step of a transaction on
// several shards.
type Request struct {
	Form  Form
	Shard shardmap.ShardID
	// Write is set if the request writes.
	Write *machine.Write
	// OutcomeQuery is set if the request asks for the outcome of an earlier write.
	OutcomeQuery *machine.Outcome
	// Txn is set if the request is a step of a transaction.
	Txn *TxnStep
	// Program is set if the request has Redis commands.
	Program *batches.Program
	// Frame is set if the request is a frame. For a frame of Redis commands, Program is set too.
	Frame *Frame
	Read  machine.Query
	// Spread maps the operations of Read or Txn to their shards, if the request spans several shards.
	Spread Spread
	// FurtherShards is set if Read is a scan that continues in further shards.
	FurtherShards *FurtherShards
	// Bytes is the size of the keys and values.
	Bytes int
	// Nearby is true for a linearizable read that a follower may answer, if it can do so soon.
	Nearby bool
}

// Form is the shape of a request that reads or writes keys. It says which fields of Request are set.
type Form byte

// The forms.
const (
	OpsOfShard      Form = iota // Read or Write
	SpreadOps                   // Spread, and Read or Txn
	ScanOfShards                // Read and FurtherShards
	StepOfTxn                   // Txn
	SingleProgram               // Program
	FrameOfOps                  // Frame
	FrameOfPrograms             // Frame and Program
)

// Decode validates a request and decodes it. The result shares memory with q. Errors are meant for the client. u is the
// caller's user, or nil for a node. It is used only to check the commands of a frame; see Permit for other requests.
func Decode(q *flotillav1.Request, sharding shardmap.Sharding, u *access.User) (Request, error) {
	if q.Shard >= uint64(sharding.Shards) {
		return Request{}, fmt.Errorf("shard %d does not exist: there are %s, numbered from 0", q.Shard, phrase.Count(sharding.Shards, "shard"))
	}
	further, err := decodeFurther(q, sharding.Shards)
	if err != nil {
		return Request{}, err
	}
	r := Request{Shard: shardmap.ShardID(q.Shard), FurtherShards: further, Nearby: q.Nearby}
	if q.Snapshot != nil && (len(q.Frame) > 0 || q.Txn != nil || q.Outcome != nil) {
		return Request{}, fmt.Errorf("a request with a snapshot must not be a frame, a step of a transaction, or ask for an outcome")
	}
	if len(q.Frame) > 0 {
		r.Form = FrameOfOps
		return decodeFrame(q, r, sharding, u)
	}
	if q.Txn != nil {
		r.Form = StepOfTxn
		return decodeTxn(q, r, sharding)
	}
	if q.Outcome != nil {
		return decodeOutcome(q, r)
	}
	if len(q.Ops)+len(q.Otherwise)+len(q.Compares) == 0 {
		return Request{}, fmt.Errorf("the request is empty")
	}
	if n := len(q.Ops) + len(q.Otherwise) + len(q.Compares); n > limits.RequestOpsMax {
		return Request{}, fmt.Errorf("the request has %d operations and compares: the limit is %d", n, limits.RequestOpsMax)
	}
	switch {
	case q.Spread && len(q.Compares)+len(q.Otherwise) > 0:
		return Request{}, fmt.Errorf("a spread request must not have compares")
	case hasRedisCommands(q):
		r.Form = SingleProgram
		return decodeProgram(q, r, sharding)
	case q.Spread:
		r.Form = SpreadOps
		return decodeSpread(q, r, sharding)
	case len(q.GetFurther().GetShards()) > 0:
		r.Form = ScanOfShards
	}
	c := checker{shard: r.Shard, sharding: sharding}
	compares := c.compares(q.Compares)
	ops := c.ops(q.Ops)
	otherwise := c.ops(q.Otherwise)
	if c.totalBytes > limits.RequestBytesMax {
		return Request{}, fmt.Errorf("the request has %d bytes of keys and values: the limit is %d", c.totalBytes, limits.RequestBytesMax)
	}
	if c.err != nil {
		return Request{}, c.err
	}
	r.Bytes = c.totalBytes
	if !c.hasWrites {
		r.Read = machine.Query{Compares: compares, Ops: ops, Otherwise: otherwise}
		return r, nil
	}
	if c.scansBackwards {
		return Request{}, fmt.Errorf("a request that writes must not scan backwards")
	}
	r.Write = &machine.Write{Shard: r.Shard, Compares: compares, Ops: ops, Otherwise: otherwise}
	if s := q.Session; namesSession(s) {
		r.Write.Session, err = decodeSession(s)
		if err != nil {
			return Request{}, err
		}
	}
	return r, nil
}

// namesSession reports whether s is filled in. If so, the client expects a retry of its write to be recognized.
func namesSession(s *flotillav1.Session) bool {
	return s.GetSeq() != 0 || s.GetBirthMs() > 0
}

// seqZeroMask derives a separate client ID for the write with sequence number 0; see decodeSession. The value is
// arbitrary, but all nodes must agree on it.
const seqZeroMask = 0x9e3779b97f4a7c15

func decodeSession(s *flotillav1.Session) (machine.Session, error) {
	if s.Seq == 0 {
		// In the log, sequence number 0 means "no session". So this write becomes number 1 of a separate session.
		s = &flotillav1.Session{ClientId: s.ClientId ^ seqZeroMask, BirthMs: s.BirthMs, Seq: 1, Lowest: 1}
	}
	if s.Lowest > s.Seq || s.BirthMs <= 0 {
		return machine.Session{}, fmt.Errorf("invalid session: number %d, lowest %d, birth %d: lowest must not exceed the number, and birth must be positive", s.Seq, s.Lowest, s.BirthMs)
	}
	return machine.Session{ID: machine.SessionID{Client: s.ClientId, Birth: s.BirthMs}, Seq: s.Seq, Lowest: s.Lowest}, nil
}

func decodeOutcome(q *flotillav1.Request, r Request) (Request, error) {
	if len(q.Ops)+len(q.Otherwise)+len(q.Compares) != 0 {
		return Request{}, fmt.Errorf("a request that asks for an outcome must not have operations or compares")
	}
	if q.Outcome.Seq == 0 || q.Outcome.BirthMs <= 0 {
		return Request{}, fmt.Errorf("invalid outcome: number %d, birth %d: both must be positive", q.Outcome.Seq, q.Outcome.BirthMs)
	}
	r.OutcomeQuery = &machine.Outcome{Shard: r.Shard, ID: machine.SessionID{Client: q.Outcome.ClientId, Birth: q.Outcome.BirthMs}, Seq: q.Outcome.Seq, Lowest: min(q.Outcome.Lowest, q.Outcome.Seq)}
	return r, nil
}

// checker decodes operations and keeps the first error.
type checker struct {
	shard      shardmap.ShardID
	sharding   shardmap.Sharding
	totalBytes int
	hasWrites  bool
	// scansBackwards is true if an operation is a scan with Reverse.
	scansBackwards bool
	// rangeCount counts the compares of ranges, and rangeKeys their keys.
	rangeCount int
	rangeKeys  uint64
	err        error
}

func (c *checker) fail(format string, args ...any) {
	if c.err == nil {
		c.err = fmt.Errorf(format, args...)
	}
}

// key checks a key's size, and that it belongs to the shard.
func (c *checker) key(key []byte) []byte {
	c.totalBytes += len(key)
	_, name := keyname.Split(key)
	switch {
	case len(name) == 0:
		c.fail("the key is empty")
	case len(key) > limits.KeyBytesMax:
		c.fail("the key has %d bytes: the limit is %d", len(key), limits.KeyBytesMax)
	case c.sharding.Shard(key) != c.shard:
		c.fail("key %q belongs to shard %d, not %d", ShortenKey(key), c.sharding.Shard(key), c.shard)
	}
	return key
}

// stringKey checks the key of an operation that stores a string. It rejects the names that are reserved for internal
// records.
func (c *checker) stringKey(key []byte) []byte {
	if keyname.IsHidden(key) {
		c.fail("%s", batches.ReservedNameMessage)
	}
	return c.key(key)
}

// stringValue checks the size of a string. The limit is higher if the key allows the string to be split into pages.
func (c *checker) stringValue(key, value []byte) []byte {
	if len(value) <= limits.ValueBytesMax || !keyname.CanHavePages(key) {
		return c.value(value)
	}
	c.totalBytes += len(value)
	if len(value) > limits.StringBytesMax {
		c.fail("the value has %d bytes: the limit is %d", len(value), limits.StringBytesMax)
	}
	return value
}

// bounds checks the bounds of a span. A bound may be one byte longer than a key, so that it can be the successor of the
// longest key.
func (c *checker) bounds(bounds ...[]byte) {
	for _, b := range bounds {
		c.totalBytes += len(b)
		if len(b) > limits.KeyBytesMax+1 {
			c.fail("a bound of the key range has %d bytes: the limit is %d", len(b), limits.KeyBytesMax+1)
		}
	}
}

func (c *checker) value(value []byte) []byte {
	c.totalBytes += len(value)
	if len(value) > limits.ValueBytesMax {
		c.fail("the value has %d bytes: the limit is %d", len(value), limits.ValueBytesMax)
	}
	return value
}

// ShortenKey shortens a key for use in a message.
func ShortenKey(key []byte) []byte { return key[:min(len(key), 64)] }

func (c *checker) compares(encoded []*flotillav1.Compare) []machine.Compare {
	if len(encoded) == 0 {
		return nil
	}
	compares := make([]machine.Compare, 0, len(encoded))
	for _, w := range encoded {
		if w.GetTarget() == flotillav1.Compare_COUNT || w.GetRange() != nil {
			compares = append(compares, c.count(w))
			continue
		}
		if w.GetTarget() < 0 || w.GetTarget() > flotillav1.Compare_CONTENT {
			c.fail("unknown compare %d", w.GetTarget())
			return nil
		}
		compares = append(compares, machine.Compare{Target: machine.CompareTarget(w.GetTarget()), Key: c.key(w.GetKey()), Version: w.GetVersion(), Value: c.stringValue(w.GetKey(), w.GetValue())})
	}
	return compares
}

// count decodes the compare of a range. The result shares no memory with it.
func (c *checker) count(w *flotillav1.Compare) machine.Compare {
	r := w.GetRange()
	c.bounds(r.GetStart(), r.GetEnd(), r.GetPrefix())
	c.rangeCount++
	c.rangeKeys += min(w.Version, limits.RangeKeysMax+1)
	switch {
	case r == nil || w.Target != flotillav1.Compare_COUNT || len(w.Key)+len(w.Value) > 0:
		c.fail("a compare has either a key, or the target COUNT and a range")
	case r.Shard != uint64(c.shard):
		c.fail("a range belongs to shard %d, not %d", r.Shard, c.shard)
	case c.rangeCount > limits.RangesMax || c.rangeKeys > limits.RangeKeysMax:
		c.fail("a request may compare up to %d ranges with %d keys together", limits.RangesMax, limits.RangeKeysMax)
	}
	return machine.CountIs(machine.Span{Start: bytes.Clone(r.GetStart()), End: bytes.Clone(r.GetEnd()), Prefix: bytes.Clone(r.GetPrefix())}, w.Version)
}

func (c *checker) ops(encoded []*flotillav1.Op) []machine.Op {
	if len(encoded) == 0 {
		return nil
	}
	ops := make([]machine.Op, len(encoded))
	for i, w := range encoded {
		ops[i] = c.op(w)
		c.hasWrites = c.hasWrites || !ops[i].IsReadOnly()
	}
	return ops
}

func (c *checker) op(encoded *flotillav1.Op) machine.Op {
	op := c.plainOp(encoded)
	op.MustSucceed = encoded.GetMustSucceed()
	op.ReplacesEtcd = encoded.GetReplacesEtcd()
	return op
}

// plainOp decodes the fields that depend on the kind of an operation.
func (c *checker) plainOp(encoded *flotillav1.Op) machine.Op {
	switch w := encoded.GetOp().(type) {
	case *flotillav1.Op_Get:
		return machine.Op{Kind: machine.OpGet, Key: c.key(w.Get.GetKey()), NoValue: w.Get.GetNoValue(), AnyType: w.Get.GetAnyType()}
	case *flotillav1.Op_Scan:
		return c.scan(w.Scan)
	case *flotillav1.Op_Put:
		return c.put(w.Put)
	case *flotillav1.Op_Delete:
		return machine.Op{Kind: machine.OpDelete, Key: c.key(w.Delete.GetKey()), ReturnPrevious: w.Delete.GetPrevious(), Version: w.Delete.GetVersion()}
	case *flotillav1.Op_Append:
		return machine.Op{Kind: machine.OpAppend, Key: c.stringKey(w.Append.GetKey()), Value: c.stringValue(w.Append.GetKey(), w.Append.GetValue())}
	case *flotillav1.Op_Incr:
		return machine.Op{Kind: machine.OpIncr, Key: c.stringKey(w.Incr.GetKey()), Delta: w.Incr.GetBy()}
	case *flotillav1.Op_Expire:
		e := w.Expire
		return machine.Op{Kind: machine.OpExpire, Key: c.key(e.GetKey()), TTL: e.GetTtlMs(), ExpireAt: c.expiryTime(e.GetExpireAtMs()), ExpireIf: conditionsOf(e)}
	case *flotillav1.Op_Splice:
		p := w.Splice
		return machine.Op{Kind: machine.OpSplice, Key: c.key(p.GetKey()), Type: byte(p.GetType()), ExpireAt: c.expiryTime(p.GetExpireAtMs()), Offset: p.GetFrom(), CutBytes: p.GetCut(), Value: c.value(p.GetInsert())}
	case *flotillav1.Op_Clear:
		s := w.Clear
		c.bounds(s.GetStart(), s.GetEnd(), s.GetPrefix())
		return machine.Op{Kind: machine.OpClear, Span: machine.Span{Start: s.GetStart(), End: s.GetEnd(), Prefix: s.GetPrefix()}}
	}
	c.fail("unknown operation")
	return machine.Op{}
}

func (c *checker) scan(s *flotillav1.Scan) machine.Op {
	c.bounds(s.GetStart(), s.GetEnd(), s.GetPrefix())
	c.scansBackwards = c.scansBackwards || s.GetReverse()
	return machine.Op{Kind: machine.OpScan, Span: machine.Span{
		Start: s.GetStart(), End: s.GetEnd(), Prefix: s.GetPrefix(),
		Limit: uint64(s.GetLimit()), KeysOnly: s.GetKeysOnly(), CountOnly: s.GetCountOnly(), Reverse: s.GetReverse(),
	}}
}

func conditionsOf(e *flotillav1.Expire) (conditions machine.ExpireIf) {
	if e.GetIfNone() {
		conditions |= machine.IfNone
	}
	if e.GetIfAny() {
		conditions |= machine.IfAny
	}
	if e.GetIfLater() {
		conditions |= machine.IfLater
	}
	if e.GetIfSooner() {
		conditions |= machine.IfSooner
	}
	return conditions
}

func (c *checker) put(w *flotillav1.Put) machine.Op {
	if w.GetCondition() < 0 || w.GetCondition() > flotillav1.Put_IF_VALUE {
		c.fail("unknown condition %d", w.GetCondition())
	}
	if w.GetTtlMs() < 0 {
		c.fail("the time to live is %d ms: it must not be negative", w.GetTtlMs())
	}
	if w.GetTtlMs() != 0 && w.GetExpireAtMs() != 0 {
		c.fail("the operation has both a time to live and an expiry time: use one of them")
	}
	checkKey := c.stringKey
	checkValue := c.stringValue
	if w.GetType() != 0 {
		checkKey = c.key
		checkValue = func(_, value []byte) []byte { return c.value(value) }
	}
	return machine.Op{
		Kind:           machine.OpPut,
		Key:            checkKey(w.GetKey()),
		Value:          checkValue(w.GetKey(), w.GetValue()),
		Condition:      machine.Condition(w.GetCondition()),
		Version:        w.GetVersion(),
		Expected:       c.stringValue(w.GetKey(), w.GetExpected()),
		TTL:            w.GetTtlMs(),
		ExpireAt:       c.expiryTime(w.GetExpireAtMs()),
		KeepTTL:        w.GetKeepTtl(),
		ReturnPrevious: w.GetPrevious(),
		Type:           byte(w.GetType()),
	}
}

// expiryTime converts an expiry time in Unix milliseconds. A negative time becomes 1, which is long past. It cannot
// become 0, because that means no expiry.
func (c *checker) expiryTime(ms int64) int64 {
	if ms < 0 {
		return 1
	}
	return ms
}

// Command returns the log command of a request. It returns nil if the request only reads, or has Redis commands.
func (r *Request) Command() machine.Command {
	switch {
	case r.Write != nil:
		return r.Write
	case r.OutcomeQuery != nil:
		return r.OutcomeQuery
	case r.Txn != nil:
		return r.Txn.Command
	case r.Frame != nil && r.Frame.Write != nil:
		return r.Frame.Write
	}
	return nil
}

// MayChange reports whether the request may have an effect.
func (r *Request) MayChange() bool { return r.Command() != nil || r.Program.MayChange() }
