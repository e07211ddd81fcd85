package topology

import (
	"errors"
	"reflect"
	"testing"
)

// An order takes effect once, even if duplicates pass the leader's own check because they are proposed together.
func TestOrdersTakeEffectOnce(t *testing.T) {
	r := afterBringUp(t)
	applyEntry := func(commands ...Command) (answers []any) {
		r.state, answers, _ = apply(r.state, r.state.Applied+1, r.state.Time, commands)
		return answers
	}
	isOvertaken := func(answer any, latestReceipt uint64) bool {
		return reflect.DeepEqual(answer, &OvertakenError{Latest: latestReceipt})
	}

	applyEntry(PutUser{Name: "a"}, PutUser{Name: "b"})
	deletion := Once{ID: 7, Subject: "user a", Note: []byte("note"), Order: DeleteUsers{Names: []string{"a"}}}
	got := applyEntry(deletion, deletion, Once{ID: 8, Subject: "user b"},
		Once{ID: 9, Subject: "user a"}, Once{ID: 10, Subject: "user"})
	want := Outcome{Deleted: 1, Note: []byte("note")}
	if !reflect.DeepEqual(got[:3], []any{want, want, Outcome{}}) || !isOvertaken(got[3], 2) || !isOvertaken(got[4], 2) {
		t.Errorf("the results are %+v, want the same outcome twice, an empty outcome, and two overtaken orders", got)
	}

	refusedOrder := Once{ID: 11, After: 2, Order: RemoveNode{Node: 99}}
	got = applyEntry(refusedOrder, refusedOrder)
	if _, isErr := got[0].(error); !isErr || isOvertaken(got[0], 3) || !isOvertaken(got[1], 3) {
		t.Errorf("a refused order and its copy get %+v", got)
	}

	restored := new(State)
	value, _ := r.state.record(r.state.Receipts[0].key())
	err := restored.load(r.state.Receipts[0].key().encode(), value)
	if err != nil || restored.Receipts[0].ID != 7 || restored.Receipts[0].Outcome.Deleted != 1 {
		t.Errorf("the restored receipts are %+v, with the error %v; want order 7 with one deleted user", restored.Receipts, err)
	}

	for r.state.LastReceipt() <= receiptsMax {
		applyEntry(Once{ID: 100 + r.state.LastReceipt(), After: r.state.LastReceipt(), Subject: "other"})
	}
	for _, answer := range applyEntry(deletion, Once{ID: 12, After: 1 << 40}) {
		if err, _ := answer.(error); !errors.Is(err, ErrOrderForgotten) || len(r.state.Receipts) != receiptsMax {
			t.Errorf("with %d receipts kept, an order that refers to none of them gets %v", len(r.state.Receipts), answer)
		}
	}
}
