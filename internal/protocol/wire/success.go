package wire

import (
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// This file makes a transaction all-or-nothing: the client marks each operation that may fail, and the group changes nothing
// if one does. A branch is one of a request's two lists of operations, between which its compares select.

// MayFail reports whether the success of an operation depends on what is stored.
func MayFail(op *flotillav1.Op) bool {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Put:
		return o.Put.GetCondition() != flotillav1.Put_ALWAYS || o.Put.GetPrevious() || keyname.MayBeEtcd(o.Put.GetKey())
	case *flotillav1.Op_Delete:
		return o.Delete.GetVersion() != 0 || o.Delete.GetPrevious() || keyname.MayBeEtcd(o.Delete.GetKey())
	case *flotillav1.Op_Scan, *flotillav1.Op_Clear:
		return false
	}
	return true
}

// MayApplyInPart reports whether a branch of a request could change something although one of its operations fails.
func MayApplyInPart(ops []*flotillav1.Op) bool {
	// A script can fail after its first write.
	hasSteps := len(ops) > 1 || (len(ops) == 1 && ops[0].GetRun() != nil)
	return hasSteps && slices.ContainsFunc(ops, IsWrite) && slices.ContainsFunc(ops, MayFail)
}

// RequireSuccess returns a branch that changes nothing if one of its operations fails. It does not modify its argument.
// The result needs feature level 9.
func RequireSuccess(ops []*flotillav1.Op) []*flotillav1.Op {
	if !MayApplyInPart(ops) {
		return ops
	}
	required := slices.Clone(ops)
	memory := make([]flotillav1.Op, len(ops))
	for i, op := range ops {
		switch run := op.GetRun(); {
		case run != nil:
			// The arguments may be large, so they are shared.
			run = shallowCopy(run)
			run.MustSucceed = true
			memory[i].Op = &flotillav1.Op_Run{Run: run}
		case MayFail(op):
			memory[i].Op = op.Op
			memory[i].MustSucceed = true
			memory[i].ReplacesEtcd = op.ReplacesEtcd
		default:
			continue
		}
		required[i] = &memory[i]
	}
	return required
}

func shallowCopy(run *flotillav1.Run) *flotillav1.Run {
	shallow := new(flotillav1.Run)
	run.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		shallow.ProtoReflect().Set(field, value)
		return true
	})
	return shallow
}

// UndoneMessage is the message of a response with Undone.
const UndoneMessage = "nothing was changed, because an operation would fail"

// WithCommandFailure takes the response to a request that RequireSuccess has made. If a Redis command has undone the request,
// it returns the response that any other operation would have caused. Otherwise it returns its argument.
func WithCommandFailure(q *flotillav1.Request, r *flotillav1.Response) *flotillav1.Response {
	last := len(r.GetResults()) - 1
	if r.GetCompared() || last < 0 || last >= len(q.Ops) || !q.Ops[last].GetRun().GetMustSucceed() {
		return r
	}
	return &flotillav1.Response{
		Code: flotillav1.Code_INVALID, Message: UndoneMessage, Undone: true, Compared: true, Replayed: r.Replayed, Moment: r.Moment,
		Failures: []*flotillav1.OpFailure{{Index: uint32(last), Result: r.Results[last]}},
	}
}
