package topology_test

import (
	"errors"
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// An order takes effect once, even if duplicates pass the leader's own check because they are proposed together.
func TestOrdersTakeEffectOnce(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	applyEntry := func(commands ...topology.Command) (answers []any) {
		r.State, answers = topology.Apply(r.State, r.State.Applied+1, r.State.Time, commands)
		return answers
	}
	isOvertaken := func(answer any, latestReceipt uint64) bool {
		return reflect.DeepEqual(answer, &topology.OvertakenError{Latest: latestReceipt})
	}

	applyEntry(topology.PutUser{Name: "a"}, topology.PutUser{Name: "b"})
	deletion := topology.Once{ID: 7, Subject: "user a", Note: []byte("note"), Order: topology.DeleteUsers{Names: []string{"a"}}}
	got := applyEntry(deletion, deletion, topology.Once{ID: 8, Subject: "user b"},
		topology.Once{ID: 9, Subject: "user a"}, topology.Once{ID: 10, Subject: "user"})
	want := topology.Outcome{Deleted: 1, Note: []byte("note")}
	if !reflect.DeepEqual(got[:3], []any{want, want, topology.Outcome{}}) || !isOvertaken(got[3], 2) || !isOvertaken(got[4], 2) {
		t.Errorf("the results are %+v, want the same outcome twice, an empty outcome, and two overtaken orders", got)
	}

	refusedOrder := topology.Once{ID: 11, After: 2, Order: topology.RemoveNode{Node: 99}}
	got = applyEntry(refusedOrder, refusedOrder)
	if _, isErr := got[0].(error); !isErr || isOvertaken(got[0], 3) || !isOvertaken(got[1], 3) {
		t.Errorf("a refused order and its copy get %+v", got)
	}

	restored := new(topology.State)
	value, _ := r.State.Record(r.State.Receipts[0].Key())
	err := restored.Load(r.State.Receipts[0].Key().Encode(), value)
	if err != nil || restored.Receipts[0].ID != 7 || restored.Receipts[0].Outcome.Deleted != 1 {
		t.Errorf("the restored receipts are %+v, with the error %v; want order 7 with one deleted user", restored.Receipts, err)
	}

	for r.State.LastReceipt() <= topology.ReceiptsMax {
		applyEntry(topology.Once{ID: 100 + r.State.LastReceipt(), After: r.State.LastReceipt(), Subject: "other"})
	}
	for _, answer := range applyEntry(deletion, topology.Once{ID: 12, After: 1 << 40}) {
		if err, _ := answer.(error); !errors.Is(err, topology.ErrOrderForgotten) || len(r.State.Receipts) != topology.ReceiptsMax {
			t.Errorf("with %d receipts kept, an order that refers to none of them gets %v", len(r.State.Receipts), answer)
		}
	}
}
