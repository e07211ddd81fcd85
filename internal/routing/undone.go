package routing

import (
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// If an operation with must_succeed would fail, its transaction is undone. A participant only reports such failures,
// because a compare in another group may select the other branch. So the home decides, as it does in all other cases.

// undoneResponse returns the caller's response to a transaction that its home has undone, with the failures of all groups.
func (t *transaction) undoneResponse(p *flotillav1.Response) *flotillav1.Response {
	t.home().failures = p.GetFailures()
	response := &flotillav1.Response{
		Code: p.GetCode(), Message: p.GetMessage(), Undone: true, Compared: p.GetCompared(), Group: p.GetGroup(), Replayed: p.GetReplayed(),
	}
	for _, party := range t.parties {
		response.Failures = party.appendFailures(response.Failures, p.GetCompared())
	}
	slices.SortFunc(response.Failures, func(a, b *flotillav1.OpFailure) int { return cmp.Compare(a.Index, b.Index) })
	return response
}

// appendFailures appends the group's failures in one branch, with the positions that they have in the caller's request.
func (p *party) appendFailures(failures []*flotillav1.OpFailure, conditionsHold bool) []*flotillav1.OpFailure {
	var positions []int
	for _, part := range p.parts {
		positions = append(positions, part.indexes[branchOf(conditionsHold)]...)
	}
	for _, f := range p.failures {
		if f.GetOtherwise() != conditionsHold && int(f.GetIndex()) < len(positions) {
			failures = append(failures, &flotillav1.OpFailure{Otherwise: f.Otherwise, Index: uint32(positions[f.Index]), Result: f.Result})
		}
	}
	return failures
}

// failedKeys returns the keys of the operations for which a bundle was undone. p is its response, or nil.
func (c *Call) failedKeys(p *flotillav1.Response) map[string]bool {
	if len(p.GetFailures()) == 0 {
		return nil
	}
	keys := make(map[string]bool)
	for _, f := range p.Failures {
		key, _ := wire.OpKey(c.Request.Ops[f.Index])
		keys[string(key)] = true
	}
	return keys
}

func (c *Call) usesOneOf(keys map[string]bool) bool {
	return slices.ContainsFunc(c.Request.GetOps(), func(op *flotillav1.Op) bool {
		key, _ := wire.OpKey(op)
		return keys[string(key)]
	})
}
