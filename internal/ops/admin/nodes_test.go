package admin

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/network/reach"
)

func TestTheRunningNodeIsExpectedAtASharedAddress(t *testing.T) {
	up, down := &flotillav1.Node{Id: 3, Addr: "a:1", State: "up"}, &flotillav1.Node{Id: 4, Addr: "a:1", State: "down"}
	for _, nodes := range [][]*flotillav1.Node{{up, down}, {down, up}} {
		n := Nodes{members: make(map[string]reach.Target)}
		n.AddMembers("cluster", nodes...)
		if got := n.members["a:1"].Node; got != up.Id {
			t.Errorf("node %d is expected, want %d", got, up.Id)
		}
	}
}
