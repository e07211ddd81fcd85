package admin

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A node that has lost its name may run in that pod again, so scaling down must drain it.
func TestAReplacedNodeKeepsItsNumber(t *testing.T) {
	s := Scaler{Name: "pod"}
	if i, numbered := s.ordinalOf(&flotillav1.Node{Id: 7, Name: "pod-3.replaced-7"}); i != 3 || !numbered {
		t.Errorf("got %d, %v; want the number 3", i, numbered)
	}
	if _, numbered := s.ordinalOf(&flotillav1.Node{Id: 8, Name: "pod-3.replaced-7"}); numbered {
		t.Error("a node that was started with such a name counts as a pod")
	}
}
