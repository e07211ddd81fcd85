package requests

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

func TestUsersCannotSetOrLiftFences(t *testing.T) {
	u := new(access.User)
	for txn, isPermitted := range map[*flotillav1.Txn]bool{
		{Step: flotillav1.Txn_PREPARE}:            true,
		{Step: flotillav1.Txn_PREPARE, Ticket: 1}: false,
		{Step: flotillav1.Txn_LIFT}:               false,
	} {
		if refusal := Permit(u, &flotillav1.Request{Txn: txn}); (refusal == nil) != isPermitted {
			t.Errorf("%v gets the refusal %v", txn, refusal)
		}
	}
}
