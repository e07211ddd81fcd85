package wire

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
)

// A frame packs the small commands of many callers into one request; package frame defines its encoding. This file
// converts operations into such commands and back, and the answers to them into results.

// FitsFrame reports whether operations on one shard may be a command of a frame. A Run is an operation that carries a Redis
// command.
func FitsFrame(ops ...*flotillav1.Op) bool {
	if len(ops) == 0 || len(ops) > frame.OpsMax {
		return false
	}
	if run := ops[0].GetRun(); run != nil {
		isSimple := run.Quick && len(run.Keys) > 0 && len(run.Others) == 0 && !IsCheckedCommand(ops[0])
		return isSimple && len(ops) == 1 && run.SizeVT() <= frame.CommandBytesMax
	}
	size := 0
	var o frame.Op
	for _, op := range ops {
		if !toFrameOp(op, &o) || !o.HasAllowedOptions() {
			return false
		}
		size += len(o.Key) + len(o.Value) + len(o.Expected)
	}
	return size <= frame.CommandBytesMax
}

// AppendCommand appends a command with these operations to a frame. FitsFrame must have accepted them.
func AppendCommand(buf []byte, head frame.Head, ops ...*flotillav1.Op) []byte {
	start := len(buf)
	buf = frame.Begin(buf, head)
	if run := ops[0].GetRun(); run != nil {
		size := run.SizeVT()
		buf = slices.Grow(buf, size)[:len(buf)+size]
		// Marshaling into a buffer of the right size cannot fail.
		_, _ = run.MarshalToSizedBufferVT(buf[len(buf)-size:])
		return frame.End(buf, start)
	}
	var o frame.Op
	for _, op := range ops {
		toFrameOp(op, &o)
		buf = o.Append(buf)
	}
	return frame.End(buf, start)
}

func flagIf[T ~byte](isSet bool, flag T) T {
	if isSet {
		return flag
	}
	return 0
}

// toFrameOp converts op to a frame operation, and stores that in *out. It returns false if frames do not support the
// operation.
func toFrameOp(op *flotillav1.Op, out *frame.Op) bool {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get:
		flags := flagIf(o.Get.GetNoValue(), frame.NoValue) | flagIf(o.Get.GetAnyType(), frame.AnyType)
		*out = frame.Op{Kind: frame.Get, Flags: flags, Key: o.Get.GetKey()}
	case *flotillav1.Op_Put:
		p := o.Put
		*out = frame.Op{
			Kind: frame.Put, Flags: flagIf(p.GetKeepTtl(), frame.KeepTTL) | flagIf(p.GetPrevious(), frame.Previous),
			Key: p.GetKey(), Value: p.GetValue(), Condition: byte(p.GetCondition()), Version: p.GetVersion(),
			Expected: p.GetExpected(), TTL: p.GetTtlMs(), ExpireAt: p.GetExpireAtMs(),
		}
		if p.GetType() != 0 || flotillav1.Put_Condition(out.Condition) != p.GetCondition() {
			return false
		}
	case *flotillav1.Op_Delete:
		flags := flagIf(o.Delete.GetPrevious(), frame.Previous)
		*out = frame.Op{Kind: frame.Delete, Flags: flags, Key: o.Delete.GetKey(), Version: o.Delete.GetVersion()}
	case *flotillav1.Op_Append:
		*out = frame.Op{Kind: frame.Append, Key: o.Append.GetKey(), Value: o.Append.GetValue()}
	case *flotillav1.Op_Incr:
		*out = frame.Op{Kind: frame.Incr, Key: o.Incr.GetKey(), By: o.Incr.GetBy()}
	case *flotillav1.Op_Expire:
		e := o.Expire
		conditions := flagIf[byte](e.GetIfNone(), frame.IfNone) | flagIf[byte](e.GetIfAny(), frame.IfAny) |
			flagIf[byte](e.GetIfLater(), frame.IfLater) | flagIf[byte](e.GetIfSooner(), frame.IfSooner)
		*out = frame.Op{Kind: frame.Expire, Key: e.GetKey(), TTL: e.GetTtlMs(), ExpireAt: e.GetExpireAtMs(),
			Condition: conditions}
	default:
		return false
	}
	out.Flags |= flagIf(op.MustSucceed, frame.MustSucceed)
	return !op.ReplacesEtcd
}

// AppendOps appends the operations of a command, which share its memory. ok is false if the command is malformed.
func AppendOps(ops []*flotillav1.Op, c frame.Command) (_ []*flotillav1.Op, ok bool) {
	if c.Kind&frame.Programs != 0 {
		run := new(flotillav1.Run)
		return append(ops, &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}), run.UnmarshalVTUnsafe(c.Body) == nil
	}
	var o frame.Op
	for body := c.Body; len(body) > 0; {
		body, ok = o.Cut(body)
		if !ok {
			return ops, false
		}
		ops = append(ops, fromFrameOp(&o))
	}
	return ops, ok
}

// fromFrameOp is the inverse of toFrameOp.
func fromFrameOp(o *frame.Op) *flotillav1.Op {
	hasFlag := func(f frame.Flags) bool { return o.Flags&f != 0 }
	op := &flotillav1.Op{MustSucceed: hasFlag(frame.MustSucceed)}
	switch o.Kind {
	case frame.Get:
		op.Op = &flotillav1.Op_Get{Get: &flotillav1.Get{Key: o.Key, NoValue: hasFlag(frame.NoValue),
			AnyType: hasFlag(frame.AnyType)}}
	case frame.Put:
		op.Op = &flotillav1.Op_Put{Put: &flotillav1.Put{
			Key: o.Key, Value: o.Value, Condition: flotillav1.Put_Condition(o.Condition), Version: o.Version,
			Expected: o.Expected, TtlMs: o.TTL, ExpireAtMs: o.ExpireAt,
			KeepTtl: hasFlag(frame.KeepTTL), Previous: hasFlag(frame.Previous),
		}}
	case frame.Delete:
		op.Op = &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: o.Key, Previous: hasFlag(frame.Previous),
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
func AppendAnswer(buf []byte, results []*flotillav1.Result) []byte {
	start := len(buf)
	buf = frame.BeginAnswer(buf)
	for _, result := range results {
		r := frame.Result{
			Status: byte(result.GetStatus()), Type: byte(result.GetType()), Existed: result.GetExisted(), Version: result.GetVersion(),
			Value: result.GetValue(), Number: result.GetNumber(), Expires: result.GetExpireAtMs(),
		}
		buf = r.Append(buf)
	}
	return frame.EndAnswer(buf, start)
}

// AppendResults decodes the answer to a command and appends its results, which alias the input. It reuses the Result
// objects in the spare capacity of the slice. ok is false if the answer is malformed.
func AppendResults(results []*flotillav1.Result, answer []byte) (_ []*flotillav1.Result, ok bool) {
	var r frame.Result
	for len(answer) > 0 {
		answer, ok = r.Cut(answer)
		if !ok {
			return results, false
		}
		results = slices.Grow(results, 1)[:len(results)+1]
		if results[len(results)-1] == nil {
			results[len(results)-1] = new(flotillav1.Result)
		}
		result := results[len(results)-1]
		result.Status = flotillav1.Result_Status(r.Status)
		result.Type = uint32(r.Type)
		result.Existed = r.Existed
		result.Version = r.Version
		result.Value = r.Value
		result.Number = r.Number
		result.ExpireAtMs = r.Expires
	}
	return results, true
}
