package machine

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// DecodeCommand decodes a command, which shares memory with b. It decodes a write into w and
// reuses w's memory, unless w is nil.
func DecodeCommand(b []byte, w *Write) (Command, error) { return decodeCommand(decoder{b: b}, w) }

func decodeCommand(d decoder, w *Write) (Command, error) {
	if version := d.byte(); d.err == nil && version != commandVersion {
		return nil, fmt.Errorf("command %w: version %d, this release knows %d", raft.ErrNewerVersion, version, commandVersion)
	}
	var c Command
	switch kind := d.byte(); kind {
	case commandWrite:
		if w == nil {
			w = new(Write)
		}
		decodeWrite(&d, w)
		c = w
	case commandBirth:
		c = decodeBirth(&d)
	case commandClose:
		c = &Close{Name: string(d.bytes()), DryRun: d.bool()}
	case commandCloseWithReason:
		c = &Close{Reason: Reason(d.byte()), Until: d.int(), Name: string(d.bytes()), DryRun: d.bool()}
	case commandHold:
		c = &Hold{Name: string(d.bytes()), Until: d.int(), Lag: d.int(), Round: d.uint(), Standby: decodeStandbyReport(&d)}
	case commandOpen:
		o := &Open{Name: string(d.bytes()), Mode: OpenMode(d.byte())}
		if len(d.b) > 0 {
			o.Round = d.uint()
		}
		c = o
	case commandBackup:
		c = &NoteBackup{Time: d.int()}
	case commandLoad, commandChanges:
		l := &Load{Incremental: kind == commandChanges}
		if l.Incremental {
			l.Round = d.uint()
		}
		l.Name = string(d.bytes())
		l.VersionFloor = d.uint()
		decodeWrite(&d, &l.Write)
		c = l
	case commandInsert:
		c = decodeInsert(&d)
	case commandTime:
		t := TimeOnly{}
		if len(d.b) > 0 {
			// The moment is optional, and always absent at level 1.
			t.Moment = d.int()
		}
		c = t
	case commandOutcome:
		o := &Outcome{Shard: shardmap.ShardID(d.uint()), ID: decodeSessionID(&d), Seq: d.uint()}
		if len(d.b) > 0 {
			o.Lowest = d.uint()
		}
		c = o
	case commandLevel:
		level := d.uint()
		if level > protocol.Highest {
			return nil, fmt.Errorf("command %w: feature level %d, this release supports levels up to %d", raft.ErrNewerVersion, level, protocol.Highest)
		}
		c = &RaiseLevel{Level: uint32(level)}
	case commandEndSessions:
		c = &EndSessions{Cutoff: d.int()}
	case commandCompactSession:
		c = &CompactSession{ID: decodeSessionID(&d), Watermark: d.uint()}
	case commandPrepare:
		c = decodePrepare(&d)
	case commandDecide:
		c = decodeDecide(&d)
	case commandResolve:
		c = decodeResolve(&d)
	case commandAsk:
		c = &AskVerdict{Home: decodeTxnNumber(&d), Moment: d.int()}
	case commandForget:
		c = &Forget{Homes: decodeTxnNumbers(&d), Moment: d.int()}
	case commandSettled:
		settled := &Settled{Floor: raft.ReplicaID(d.uint())}
		if len(d.b) > 0 {
			settled.Order = MigrationID(d.uint())
		}
		c = settled
	case commandProgramBatch, commandBatchWithBasis, commandFrames:
		c = decodeProgramBatch(&d, kind)
	case commandFrame:
		c = decodeFrame(&d)
	case commandPiece:
		c = decodePiece(&d)
	default:
		if !MoveKind(kind).isKnown() {
			return nil, fmt.Errorf("command %w: kind %d", raft.ErrNewerVersion, kind)
		}
		c = decodeMove(&d, MoveKind(kind))
	}
	return c, d.checkEnd()
}

func decodeBirth(d *decoder) *Birth {
	c := &Birth{Generation: d.uint()}
	for range d.count() {
		c.Shards = append(c.Shards, shardmap.ShardID(d.uint()))
	}
	return c
}

func decodeWrite(d *decoder, w *Write) {
	*w = Write{Shard: shardmap.ShardID(d.uint()), Compares: w.Compares[:0], Ops: w.Ops[:0], Otherwise: w.Otherwise[:0]}
	w.Session = decodeSession(d)
	w.Compares, w.Ops, w.Otherwise = decodeBranches(d, w.Compares, w.Ops, w.Otherwise)
}

// decodeBranches reads what encodeBranches wrote, and reuses the memory of the slices.
func decodeBranches(d *decoder, compares []Compare, thenOps, otherwise []Op) ([]Compare, []Op, []Op) {
	for range d.count() {
		c := Compare{Target: CompareTarget(d.byte()), Key: d.bytes()}
		switch c.Target {
		case compareExists, compareAbsent:
		case compareVersion:
			c.Version = d.uint()
		case compareValue, compareContent:
			c.Value = d.bytes()
		case compareCount:
			c.Version = d.uint()
			c.Span = &Span{Start: d.bytes(), End: d.bytes(), Prefix: d.bytes()}
		default:
			d.fail()
		}
		compares = append(compares, c)
	}
	thenOps = decodeOps(d, thenOps)
	return compares, thenOps, decodeOps(d, otherwise)
}

// opBytesEstimate is a low estimate of the size of an encoded operation. decodeOps uses it to limit how much memory it
// preallocates, in case the number of operations is corrupt.
const opBytesEstimate = 32

func decodeOps(d *decoder, ops []Op) []Op {
	n := d.count()
	ops = slices.Grow(ops, min(n, 64+len(d.b)/opBytesEstimate))
	for range n {
		if d.err != nil {
			return nil
		}
		ops = append(ops, decodeOp(d))
	}
	return ops
}

func decodeOp(d *decoder) Op {
	o := Op{Kind: opKind(d.byte())}
	if o.Kind == opMustSucceed {
		o.MustSucceed = true
		o.Kind = opKind(d.byte())
	}
	if o.Kind == opReplacesEtcd {
		o.ReplacesEtcd = true
		o.Kind = opKind(d.byte())
	}
	switch o.Kind {
	case OpGet:
		o.Key = d.bytes()
		flags := d.byte()
		o.NoValue = flags&flagNoValue != 0
		o.AnyType = flags&flagAnyType != 0
	case OpPut:
		decodePut(d, &o)
	case OpDelete:
		o.Key = d.bytes()
		flags := d.byte()
		o.ReturnPrevious = flags&flagPrevious != 0
		o.Shrinks = flags&flagShrinks != 0
		o.Version = d.uint()
	case OpAppend:
		o.Key = d.bytes()
		o.Value = d.bytes()
	case OpIncr:
		o.Key = d.bytes()
		o.Delta = d.int()
	case OpExpire:
		o.Key = d.bytes()
		o.TTL = d.int()
		o.ExpireAt = d.int()
	case opExpireIf:
		o.Kind = OpExpire
		o.ExpireIf = ExpireIf(d.byte())
		o.Key = d.bytes()
		o.TTL = d.int()
		o.ExpireAt = d.int()
	case OpSplice:
		o.Key = d.bytes()
		o.Type = d.byte()
		o.ExpireAt = d.int()
		o.Offset = d.uint()
		o.CutBytes = d.uint()
		o.Value = d.bytes()
	case OpScan, OpClear:
		o.Span = Span{Start: d.bytes(), End: d.bytes(), Prefix: d.bytes(), Limit: d.uint()}
		flags := d.byte()
		o.Span.KeysOnly = flags&flagKeysOnly != 0
		o.Span.CountOnly = flags&flagCount != 0
	default:
		d.fail()
	}
	return o
}

func decodePut(d *decoder, o *Op) {
	o.Key = d.bytes()
	o.Value = d.bytes()
	flags := d.byte()
	o.KeepTTL = flags&flagKeepTTL != 0
	o.ReturnPrevious = flags&flagPrevious != 0
	o.Shrinks = flags&flagShrinks != 0
	if flags&flagTyped != 0 {
		o.Type = d.byte()
	}
	o.Condition = Condition(d.byte())
	switch o.Condition {
	case putAlways, putIfAbsent, putIfPresent:
	case putIfVersion:
		o.Version = d.uint()
	case putIfValue:
		o.Expected = d.bytes()
	default:
		d.fail()
	}
	o.TTL = d.int()
	o.ExpireAt = d.int()
}

// DecodeSpan decodes the Start, End and Prefix of a span. They share memory with b.
func DecodeSpan(b []byte) (Span, error) {
	d := decoder{b: b}
	s := Span{Start: d.bytes(), End: d.bytes(), Prefix: d.bytes()}
	return s, d.checkEnd()
}
