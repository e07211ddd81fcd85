package routing

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// keepWriting lets time pass, while the leader answers one write after another.
func (o *outage) keepWriting(d time.Duration) {
	for end := o.now.Add(d); o.now.Before(end); {
		o.submit(put(0))
		o.pass(checkPauseMin)
		o.r.Heard(o.now, addrOf(o.leader))
		o.answer(o.takeRequest(o.leader), flotillav1.Code_OK)
	}
}

func (o *outage) expectClosed(addrs ...string) {
	o.t.Helper()
	if !slices.Equal(o.closedAddrs, addrs) {
		o.t.Fatalf("the router has closed the connections to %v, want %v", o.closedAddrs, addrs)
	}
}

// readAt submits a read that prefers a node, and checks that it goes there.
func (o *outage) readAt(node raft.NodeID) *Call {
	o.r.options.PreferNode = node
	read := get(0)
	read.Follower = true
	c := o.submit(read)
	o.takeRequest(node)
	return c
}

func TestAConnectionThatAllCallsBypassIsClosed(t *testing.T) {
	o := newOutage(t, 1)
	o.submit(put(0))
	o.takeRequest(1)
	o.leader = 2
	o.pass(2 * patienceMin)
	o.answer(o.takeRequest(2), flotillav1.Code_OK)
	o.keepWriting(o.r.options.AttemptTimeout - 3*patienceMin)
	o.expectClosed()
	o.keepWriting(2 * patienceMin)
	o.expectClosed(addrOf(1))
	o.keepWriting(silenceMax)
	o.expectClosed(addrOf(1))
}

func TestAConnectionWithoutCallsIsProbedBeforeItIsClosed(t *testing.T) {
	for silent, wantClosed := range map[raft.NodeID][]string{0: nil, 2: {addrOf(2)}} {
		o := newOutage(t, silent)
		c := o.readAt(2)
		o.do(func() { o.r.Cancel(o.now, c, ReasonCancelled) })
		o.pass(time.Minute)
		o.keepWriting(silenceMax - patienceMin)
		o.expectClosed()
		o.keepWriting(3 * patienceMin)
		o.expectClosed(wantClosed...)
		if o.probes != 1 {
			t.Errorf("got %d probes, want 1", o.probes)
		}
	}
}

func TestASilentConnectionStaysOpenForACallThatHasTimeLeft(t *testing.T) {
	o := newOutage(t, 1)
	first := o.submit(put(0))
	o.pass(o.r.options.AttemptTimeout / 2)
	o.do(func() { o.r.Cancel(o.now, first, ReasonCancelled) })
	o.submit(put(0))
	o.pass(o.r.options.AttemptTimeout - checkPauseMin)
	o.expectClosed()
}
