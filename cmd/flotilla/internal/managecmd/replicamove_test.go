package managecmd

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestAnUndoneOrderWaitsOnlyForItsOwnCopies(t *testing.T) {
	learner := &flotillav1.GroupMember{NodeId: 4, Learner: true}
	group := &flotillav1.Group{Id: 2, Members: []*flotillav1.GroupMember{{NodeId: 1}, learner}}
	pinTo := func(node uint64) *flotillav1.Pins {
		return &flotillav1.Pins{Moving: []*flotillav1.MoveReplica{{Group: 2, FromNode: 1, ToNode: node}}}
	}
	for name, c := range map[string]struct{ got, want bool }{
		"its order":     {copyOfPin(pinTo(4), 2)(group, learner), true},
		"another node":  {copyOfPin(pinTo(5), 2)(group, learner), false},
		"no order":      {copyOfPin(nil, 2)(group, learner), false},
		"its drain":     {copiesOfDrain([]*flotillav1.Node{{Id: 1, State: "draining"}})(group, learner), true},
		"never drained": {copiesOfDrain([]*flotillav1.Node{{Id: 1, State: "up"}})(group, learner), false},
	} {
		if c.got != c.want {
			t.Errorf("%s: the learner is selected: %t, want %t", name, c.got, c.want)
		}
	}
}
