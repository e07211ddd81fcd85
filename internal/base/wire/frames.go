package wire

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
)

// This file turns operations into commands of frames and back, and answers of frames into results.

// FitsFrame reports whether operations on one shard may be a command of a frame.
func FitsFrame(ops ...*flotillav1.Op) bool {
	if len(ops) == 0 || len(ops) > frame.OpsMax {
		return false
	}
	if run := ops[0].GetRun(); run != nil {
		plain := run.Quick && len(run.Keys) > 0 && len(run.Others) == 0
		return plain && len(ops) == 1 && run.SizeVT() <= frame.CommandBytesMax
	}
	size := 0
	var o frame.Op
	for _, op := range ops {
		if !flatten(op, &o) || !o.IsUsual() {
			return false
		}
		size += len(o.Key) + len(o.Value) + len(o.Expected)
	}
	return size <= frame.CommandBytesMax
}

// AppendCommand appends a command whose operations fit a frame.
func AppendCommand(to []byte, head frame.Head, ops ...*flotillav1.Op) []byte {
	from := len(to)
	to = frame.Begin(to, head)
	if run := ops[0].GetRun(); run != nil {
		size := run.SizeVT()
		to = slices.Grow(to, size)[:len(to)+size]
		// Marshaling into a buffer of the right size cannot fail.
		_, _ = run.MarshalToSizedBufferVT(to[len(to)-size:])
		return frame.End(to, from)
	}
	var o frame.Op
	for _, op := range ops {
		flatten(op, &o)
		to = o.Append(to)
	}
	return frame.End(to, from)
}

func flagIf[T ~byte](set bool, flag T) T {
	if set {
		return flag
	}
	return 0
}

// flatten converts op to a frame operation in *to. It returns false if frames do not support the operation.
func flatten(op *flotillav1.Op, to *frame.Op) bool {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get:
		flags := flagIf(o.Get.GetNoValue(), frame.NoValue) | flagIf(o.Get.GetAnyType(), frame.AnyType)
		*to = frame.Op{Kind: frame.Get, Flags: flags, Key: o.Get.GetKey()}
	case *flotillav1.Op_Put:
		p := o.Put
		*to = frame.Op{
			Kind: frame.Put, Flags: flagIf(p.GetKeepTtl(), frame.KeepTTL) | flagIf(p.GetPrevious(), frame.Previous),
			Key: p.GetKey(), Value: p.GetValue(), Condition: byte(p.GetCondition()), Version: p.GetVersion(),
			Expected: p.GetExpected(), TTL: p.GetTtlMs(), ExpireAt: p.GetExpireAtMs(),
		}
		return p.GetType() == 0 && flotillav1.Put_Condition(to.Condition) == p.GetCondition()
	case *flotillav1.Op_Delete:
		flags := flagIf(o.Delete.GetPrevious(), frame.Previous)
		*to = frame.Op{Kind: frame.Delete, Flags: flags, Key: o.Delete.GetKey(), Version: o.Delete.GetVersion()}
	case *flotillav1.Op_Append:
		*to = frame.Op{Kind: frame.Append, Key: o.Append.GetKey(), Value: o.Append.GetValue()}
	case *flotillav1.Op_Incr:
		*to = frame.Op{Kind: frame.Incr, Key: o.Incr.GetKey(), By: o.Incr.GetBy()}
	case *flotillav1.Op_Expire:
		e := o.Expire
		only := flagIf[byte](e.GetIfNone(), frame.IfNone) | flagIf[byte](e.GetIfAny(), frame.IfAny) |
			flagIf[byte](e.GetIfLater(), frame.IfLater) | flagIf[byte](e.GetIfSooner(), frame.IfSooner)
		*to = frame.Op{Kind: frame.Expire, Key: e.GetKey(), TTL: e.GetTtlMs(), ExpireAt: e.GetExpireAtMs(),
			Condition: only}
	default:
		return false
	}
	return true
}

// AppendOps appends the operations of a command, which share its memory. ok is false if it is malformed.
func AppendOps(to []*flotillav1.Op, c frame.Command) (_ []*flotillav1.Op, ok bool) {
	if c.Kind&frame.Programs != 0 {
		run := new(flotillav1.Run)
		return append(to, &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}), run.UnmarshalVTUnsafe(c.Body) == nil
	}
	var o frame.Op
	for body := c.Body; len(body) > 0; {
		body, ok = o.Cut(body)
		if !ok {
			return to, false
		}
		to = append(to, expand(&o))
	}
	return to, ok
}

// expand undoes flatten.
func expand(o *frame.Op) *flotillav1.Op {
	has := func(f frame.Flags) bool { return o.Flags&f != 0 }
	op := new(flotillav1.Op)
	switch o.Kind {
	case frame.Get:
		op.Op = &flotillav1.Op_Get{Get: &flotillav1.Get{Key: o.Key, NoValue: has(frame.NoValue),
			AnyType: has(frame.AnyType)}}
	case frame.Put:
		op.Op = &flotillav1.Op_Put{Put: &flotillav1.Put{
			Key: o.Key, Value: o.Value, Condition: flotillav1.Put_Condition(o.Condition), Version: o.Version,
			Expected: o.Expected, TtlMs: o.TTL, ExpireAtMs: o.ExpireAt,
			KeepTtl: has(frame.KeepTTL), Previous: has(frame.Previous),
		}}
	case frame.Delete:
		op.Op = &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: o.Key, Previous: has(frame.Previous),
			Version: o.Version}}
	case frame.Append:
		op.Op = &flotillav1.Op_Append{Append: &flotillav1.Append{Key: o.Key, Value: o.Value}}
	case frame.Incr:
		op.Op = &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: o.Key, By: o.By}}
	case frame.Expire:
		op.Op = &flotillav1.Op_Expire{Expire: &flotillav1.Expire{
			Key: o.Key, TtlMs: o.TTL, ExpireAtMs: o.ExpireAt,
			IfNone: o.Condition&frame.IfNone != 0, IfAny: o.Condition&frame.IfAny != 0,
			IfLater: o.Condition&frame.IfLater != 0, IfSooner: o.Condition&frame.IfSooner != 0,
		}}
	}
	return op
}

// AppendAnswer appends the answer to a command that has these results.
func AppendAnswer(to []byte, results []*flotillav1.Result) []byte {
	from := len(to)
	to = frame.BeginAnswer(to)
	for _, w := range results {
		r := frame.Result{
			Status: byte(w.GetStatus()), Type: byte(w.GetType()), Existed: w.GetExisted(), Version: w.GetVersion(),
			Value: w.GetValue(), Number: w.GetNumber(), Expires: w.GetExpireAtMs(),
		}
		to = r.Append(to)
	}
	return frame.EndAnswer(to, from)
}

// AppendResults decodes the response to a command and appends its results, which alias the input. It reuses the Result
// objects in the spare capacity of to. ok is false if the response is malformed.
func AppendResults(to []*flotillav1.Result, answer []byte) (_ []*flotillav1.Result, ok bool) {
	var r frame.Result
	for len(answer) > 0 {
		answer, ok = r.Cut(answer)
		if !ok {
			return to, false
		}
		to = slices.Grow(to, 1)[:len(to)+1]
		if to[len(to)-1] == nil {
			to[len(to)-1] = new(flotillav1.Result)
		}
		w := to[len(to)-1]
		w.Status = flotillav1.Result_Status(r.Status)
		w.Type = uint32(r.Type)
		w.Existed = r.Existed
		w.Version = r.Version
		w.Value = r.Value
		w.Number = r.Number
		w.ExpireAtMs = r.Expires
	}
	return to, true
}
