package routing

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestANodeReconnectsWhileItAsksAnotherMember(t *testing.T) {
	b := newBench(t)
	b.r.options.Self = func() raft.NodeID { return 0 }
	b.submit(put(0))
	reconnects := func() bool {
		var out Output
		b.r.LinkDown(b.now, addrOf(1), nil, nil)
		b.r.Take(&out)
		return slices.ContainsFunc(out.Connect, func(to Target) bool { return to.Addr == addrOf(1) })
	}
	if !reconnects() {
		t.Error("it does not reconnect after a busy connection has broken")
	}
	if reconnects() {
		t.Error("it does not pause after that attempt has failed")
	}
}
