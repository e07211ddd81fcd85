package machine

// EncodeCommand encodes a command as the package comment describes it.
func EncodeCommand(c Command) []byte {
	size := 64
	switch c := c.(type) {
	case *Write:
		size = c.size()
	case *Load:
		size = c.size() + len(c.Name)
	case *Insert:
		size += c.DataBytes() + 16*c.RecordCount()
	case *MoveEntry:
		size = c.size()
	case *Prepare:
		size = partsSize(c.Parts)
	case *Decide:
		size = partsSize(c.Parts) + programsSize(c.Programs)
	case *ProgramBatch:
		size = partsSize(c.Parts) + programsSize(c.Programs)
	case *Piece:
		size += len(c.Data)
	case *Frame:
		size += len(c.Commands)
	}
	e := encoder{b: make([]byte, 0, size)}
	e.byte(commandVersion)
	switch c := c.(type) {
	case *Write:
		e.byte(commandWrite)
		c.encode(&e)
	case *Birth:
		e.byte(commandBirth)
		e.uint(c.Generation)
		e.uint(uint64(len(c.Shards)))
		for _, shard := range c.Shards {
			e.uint(uint64(shard))
		}
	case *Close:
		if c.Reason == ForRestore && c.Until == 0 {
			e.byte(commandClose)
		} else {
			e.byte(commandCloseWithReason)
			e.byte(byte(c.Reason))
			e.int(c.Until)
		}
		e.bytes([]byte(c.Name))
		e.bool(c.DryRun)
	case *Hold:
		e.byte(commandHold)
		e.bytes([]byte(c.Name))
		e.int(c.Until)
		e.int(c.Lag)
		e.uint(c.Round)
		c.Standby.encode(&e)
	case *Open:
		e.byte(commandOpen)
		e.bytes([]byte(c.Name))
		e.byte(byte(c.Mode))
		if c.Round != 0 {
			e.uint(c.Round)
		}
	case *NoteBackup:
		e.byte(commandBackup)
		e.int(c.Time)
	case *Load:
		if c.Incremental {
			e.byte(commandChanges)
			e.uint(c.Round)
		} else {
			e.byte(commandLoad)
		}
		e.bytes([]byte(c.Name))
		e.uint(c.VersionFloor)
		c.Write.encode(&e)
	case *Insert:
		e.byte(commandInsert)
		c.encode(&e)
	case TimeOnly:
		e.byte(commandTime)
		if c.Moment != 0 {
			e.int(c.Moment)
		}
	case *Outcome:
		e.byte(commandOutcome)
		e.uint(uint64(c.Shard))
		c.ID.encode(&e)
		e.uint(c.Seq)
		if c.Lowest != 0 {
			e.uint(c.Lowest)
		}
	case *RaiseLevel:
		e.byte(commandLevel)
		e.uint(uint64(c.Level))
	case *EndSessions:
		e.byte(commandEndSessions)
		e.int(c.Cutoff)
	case *CompactSession:
		e.byte(commandCompactSession)
		c.ID.encode(&e)
		e.uint(c.Watermark)
	case *MoveEntry:
		e.byte(byte(c.Kind))
		c.encode(&e)
	case *Prepare:
		e.byte(commandPrepare)
		c.encode(&e)
	case *Decide:
		e.byte(commandDecide)
		c.encode(&e)
	case *Resolve:
		e.byte(commandResolve)
		c.encode(&e)
	case *AskVerdict:
		e.byte(commandAsk)
		c.Home.encode(&e)
		e.int(c.Moment)
	case *Forget:
		e.byte(commandForget)
		encodeTxnNumbers(&e, c.Homes)
		e.int(c.Moment)
	case *Settled:
		e.byte(commandSettled)
		e.uint(uint64(c.Floor))
		if c.Order != 0 {
			e.uint(uint64(c.Order))
		}
	case *ProgramBatch:
		c.encode(&e)
	case *Frame:
		e.byte(commandFrame)
		c.encode(&e)
	case *Piece:
		e.byte(commandPiece)
		c.encode(&e)
	}
	return e.b
}

// size estimates the length of the encoding, so that it is allocated once.
func (w *Write) size() int { return 64 + branchesSize(w.Compares, w.Ops, w.Otherwise) }

func branchesSize(compares []Compare, ops1, otherwise []Op) int {
	size := 0
	for _, c := range compares {
		size += 24 + len(c.Key) + len(c.Value)
	}
	for _, ops := range [][]Op{ops1, otherwise} {
		for i := range ops {
			o := &ops[i]
			size += 48 + len(o.Key) + len(o.Value) + len(o.Expected) + len(o.Span.Start) + len(o.Span.End) + len(o.Span.Prefix)
		}
	}
	return size
}

func (w *Write) encode(e *encoder) {
	e.uint(uint64(w.Shard))
	w.Session.encode(e)
	encodeBranches(e, w.Compares, w.Ops, w.Otherwise)
}

func encodeBranches(e *encoder, compares []Compare, thenOps, otherwise []Op) {
	e.uint(uint64(len(compares)))
	for _, c := range compares {
		e.byte(byte(c.Target))
		e.bytes(c.Key)
		switch c.Target {
		case compareVersion:
			e.uint(c.Version)
		case compareValue, compareContent:
			e.bytes(c.Value)
		case compareCount:
			e.uint(c.Version)
			c.Span.encode(e)
		}
	}
	for _, ops := range [][]Op{thenOps, otherwise} {
		e.uint(uint64(len(ops)))
		for i := range ops {
			ops[i].encode(e)
		}
	}
}

// Flags of an encoded operation.
const (
	flagKeepTTL  = 1
	flagPrevious = 2
	flagNoValue  = 4
	flagKeysOnly = 8
	flagCount    = 16
	flagTyped    = 32
	flagAnyType  = 64
	flagShrinks  = 128
)

func (o *Op) encode(e *encoder) {
	if o.MustSucceed {
		e.byte(byte(opMustSucceed))
	}
	if o.ReplacesEtcd {
		e.byte(byte(opReplacesEtcd))
	}
	if o.Kind == OpExpire && o.ExpireIf != 0 {
		e.byte(byte(opExpireIf))
		e.byte(byte(o.ExpireIf))
	} else {
		e.byte(byte(o.Kind))
	}
	switch o.Kind {
	case OpGet:
		e.bytes(o.Key)
		e.byte(bitIf(o.NoValue, flagNoValue) | bitIf(o.AnyType, flagAnyType))
	case OpPut:
		e.bytes(o.Key)
		e.bytes(o.Value)
		e.byte(bitIf(o.KeepTTL, flagKeepTTL) | bitIf(o.ReturnPrevious, flagPrevious) | bitIf(o.Type != 0, flagTyped) |
			bitIf(o.Shrinks, flagShrinks))
		if o.Type != 0 {
			e.byte(o.Type)
		}
		e.byte(byte(o.Condition))
		switch o.Condition {
		case putIfVersion:
			e.uint(o.Version)
		case putIfValue:
			e.bytes(o.Expected)
		}
		e.int(o.TTL)
		e.int(o.ExpireAt)
	case OpDelete:
		e.bytes(o.Key)
		e.byte(bitIf(o.ReturnPrevious, flagPrevious) | bitIf(o.Shrinks, flagShrinks))
		e.uint(o.Version)
	case OpAppend:
		e.bytes(o.Key)
		e.bytes(o.Value)
	case OpIncr:
		e.bytes(o.Key)
		e.int(o.Delta)
	case OpExpire:
		e.bytes(o.Key)
		e.int(o.TTL)
		e.int(o.ExpireAt)
	case OpSplice:
		e.bytes(o.Key)
		e.byte(o.Type)
		e.int(o.ExpireAt)
		e.uint(o.Offset)
		e.uint(o.CutBytes)
		e.bytes(o.Value)
	case OpScan, OpClear:
		e.bytes(o.Span.Start)
		e.bytes(o.Span.End)
		e.bytes(o.Span.Prefix)
		e.uint(o.Span.Limit)
		e.byte(bitIf(o.Span.KeysOnly, flagKeysOnly) | bitIf(o.Span.CountOnly, flagCount))
	}
}

func (s *Span) encode(e *encoder) {
	e.bytes(s.Start)
	e.bytes(s.End)
	e.bytes(s.Prefix)
}
