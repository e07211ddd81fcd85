package leader

import (
	"errors"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

func (w *world) prepareWith(options TxnOptions, key string) *client {
	c := w.newClient(Txn, Wait, key)
	c.Txn = &options
	return w.send(c, &machine.Prepare{Session: c.session, Home: txnNumberOf(otherShard, c.session), Parts: []machine.TxnPart{c.part()}})
}

func (c *client) hasOffer() bool {
	var r *Refusal
	return c.answer != nil && errors.As(c.answer.Err, &r) && r.Reason == Locked && r.OffersToDecide
}

func TestWhichPreparesGetAnOffer(t *testing.T) {
	w := newWorld(t, 1)
	w.prepare(Wait, "a")
	w.runPending()
	queue := func(takesOffer bool, otherKeys ...uint32) *client {
		return w.prepareWith(TxnOptions{TakesOffer: takesOffer, OtherKeys: otherKeys}, "a")
	}
	next, offered, unwilling, sharing := queue(true, 1), queue(true, 2), queue(false, 3), queue(true, 4, 6)
	for hash := range uint32(3) {
		queue(true, 6+hash)
	}
	w.advance(offerAfter - TickInterval)
	recent := queue(true, 5)
	w.advance(TickInterval)
	if !offered.hasOffer() {
		t.Errorf("got %+v, want an offer", offered.answer)
	}
	for name, c := range map[string]*client{"is next": next, "takes no offer": unwilling, "shares another key": sharing, "is recent": recent} {
		if c.answer != nil {
			t.Errorf("the Prepare that %s got %+v, want it to wait", name, c.answer)
		}
	}
}

func TestSomeQueuesGetNoOffers(t *testing.T) {
	for name, otherKeys := range map[string][]uint32{"short": {1, 2, 3, 4}, "many share other keys": {1, 2, 3, 4, 5, 5}} {
		w := newWorld(t, 1)
		w.prepare(Wait, "a")
		w.runPending()
		for _, hash := range otherKeys {
			w.prepareWith(TxnOptions{TakesOffer: true, OtherKeys: []uint32{hash}}, "a")
		}
		w.advance(offerAfter)
		if slices.ContainsFunc(w.clients, (*client).hasOffer) {
			t.Errorf("%s: a Prepare got an offer", name)
		}
	}
}

func TestALockThatYieldsEndsIfARequestWaits(t *testing.T) {
	for _, yields := range []bool{false, true} {
		w := newWorld(t, 1)
		w.advance(TickInterval)
		w.prepareWith(TxnOptions{Yields: yields}, "a")
		w.runPending()
		w.advance(TickInterval)
		if len(w.events) > 0 {
			t.Fatal("the group asks the home although no request waits")
		}
		w.write("a")
		w.advance(TickInterval)
		if asks := len(w.events) > 0; asks != yields {
			t.Errorf("yields is %t, and the group asks the home: %t", yields, asks)
		}
	}
}
