package store

import (
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestDeletionChecksItsConditions(t *testing.T) {
	w := newWorld(t, Settings{})
	id := w.info().ID
	w.put("written after the operator's check", nil)
	for _, q := range []Deletion{{ID: id}, {ID: id + 1, AcceptLoss: true}} {
		if _, err := do(w, DropIf, &q); status.Code(err) != codes.Aborted {
			t.Fatalf("DropIf(%+v) returned %v, want Aborted", q, err)
		}
	}
	must(w, DropIf, &Deletion{ID: id, AcceptLoss: true})

	id = must(w, Create, &Creation{Loading: true}).ID
	must(w, Load, &Part{ID: id, Keys: []*mvccpb.KeyValue{{Key: []byte("k"), Version: 1, CreateRevision: 2, ModRevision: 2}}})
	must(w, DropIf, &Deletion{ID: id})
}

func TestAnImportCountsAsRewoundForADay(t *testing.T) {
	w := newWorld(t, Settings{})
	must(w, Drop, new(Nothing))
	must(w, Load, &Part{ID: must(w, Create, &Creation{Loading: true}).ID, Revision: 5})
	w.put("k", nil)
	// The first step ends just before the day is over, and the second one long after.
	for _, want := range []bool{true, false} {
		w.advance(rewoundMs - 1)
		if got := w.info().Rewound; got != want {
			t.Errorf("Rewound is %v, want %v", got, want)
		}
	}
}
