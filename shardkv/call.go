package shardkv

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
)

// call is a request that must be answered exactly once.
type call struct {
	links // of the wheel, and guarded by its lock

	id          uint64
	group       *group
	done        func(*flotillav1.Response)
	caller      access.Caller // nil: this node
	room        func() bool   // whether a large answer can be taken; nil means always
	changes     bool          // whether the request may have an effect
	nearby      bool          // a read that has come to a follower; see nearby.go
	answered    atomic.Bool
	waiter      atomic.Pointer[waiter] // if it waits for a transaction, or did
	batchWaiter *waiter                // of a program: in the table of batches
	fence       *locks.Holder          // of a program that writes must wait for; guarded by the group's transactions.mu
	phase       atomic.Uint32          // of a program; see callWaits
	begun       atomic.Bool            // the program has run, perhaps in vain
	grace       time.Duration          // how much longer the caller waits if it has
	since       time.Time              // when its message arrived
	logged      atomic.Int64           // ns that the log, the majority and applying have taken, if that was long
	times       bool                   // whether the answer has to say where the time went
	applied     atomic.Int64           // likewise: the part of logged that applying has taken
}

// The phases of a call with a program. If its time is up while it waits, it has had no effect and never will.
const (
	callWaits = 1 + iota
	callRuns
	callOver
)

// answer answers a call, unless it was answered before.
func (s *Server) answer(c *call, r *flotillav1.Response) {
	if !c.answered.CompareAndSwap(false, true) {
		return
	}
	if quick := s.wheel.remove(c); !c.since.IsZero() && (c.times || !quick) {
		s.addTimes(c, r)
	}
	r.Id = c.id
	if c.group != nil { // a later command of the same entry may have raised it further: backups have entries whole or not at all
		r.Moment = max(r.Moment, c.group.machine.answerMoment.Load())
	}
	c.done(r)
	if w := c.waiter.Load(); w != nil {
		w.leave(w)
	}
}

// spentMin is how long a request takes at least whose answer says where the time went.
const spentMin = 5 * time.Millisecond

// addTimes adds to an answer where the time went, if the request took long or asks for that.
func (s *Server) addTimes(c *call, r *flotillav1.Response) {
	spent := s.now().Sub(c.since)
	if !c.times && spent < spentMin {
		return
	}
	r.SpentUs, r.LogUs = uint64(max(1, spent.Microseconds())), uint64(c.logged.Load()/1000)
	if c.times {
		r.ApplyUs, r.Node = uint64(c.applied.Load()/1000), uint64(s.options.Self())
	}
}

// wasLogged notes how long an entry of the call took.
func (c *call) wasLogged(r multiraft.Result) {
	if c.times || r.Took >= spentMin {
		c.logged.Add(int64(r.Took))
	}
	if c.times {
		c.applied.Add(int64(r.Applying))
	}
}

// wheelTick is the precision of deadlines. wheelSlots is how many ticks the wheel covers; later
// deadlines wait for further revolutions.
const (
	wheelTick  = 10 * time.Millisecond
	wheelSlots = 1024
)

// wheel calls expire for each call whose time is up. A call needs no timer of its own: calls
// lie in lists, one for each tick, and one goroutine goes through the lists while there are any
// calls. A call that is answered leaves its list at once.
type wheel struct {
	expire func(*call)

	mu      sync.Mutex // guards what follows, and the links of all calls in the wheel
	slots   [wheelSlots]*call
	at      int // the next slot to expire
	pending int
	turns   uint32        // how often the wheel has turned; it does while a call is in it
	wake    chan struct{} // has an element if the wheel must turn
}

// links are a call's place in the wheel.
type links struct {
	prev, next  *call
	slot        int
	revolutions int    // revolutions of the wheel before the call expires
	turns       uint32 // of the wheel when the call came
	in          bool
}

func newWheel(expire func(*call)) *wheel { return &wheel{expire: expire, wake: make(chan struct{}, 1)} }

// add puts a call into the slot of its deadline.
func (w *wheel) add(c *call, after time.Duration) {
	ticks := max(1, int(after/wheelTick))
	w.mu.Lock()
	c.links = links{
		slot:        (w.at + (ticks-1)%wheelSlots) % wheelSlots,
		revolutions: (ticks - 1) / wheelSlots,
		turns:       w.turns,
		in:          true,
	}
	c.next = w.slots[c.slot]
	if c.next != nil {
		c.next.prev = c
	}
	w.slots[c.slot] = c
	w.pending++
	first := w.pending == 1
	w.mu.Unlock()
	if first {
		signal(w.wake)
	}
}

// remove takes a call out of the wheel, if it is in it. quick reports whether the wheel has not turned meanwhile, so the
// call was there for less than a tick.
func (w *wheel) remove(c *call) (quick bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	quick = c.in && c.turns == w.turns
	w.unlink(c)
	return quick
}

func (w *wheel) unlink(c *call) {
	if !c.in {
		return
	}
	if c.prev != nil {
		c.prev.next = c.next
	} else {
		w.slots[c.slot] = c.next
	}
	if c.next != nil {
		c.next.prev = c.prev
	}
	c.links = links{}
	w.pending--
}

// run turns the wheel until ctx ends. An empty wheel stands still.
func (w *wheel) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		}
		if !w.runUntilEmpty(ctx) {
			return
		}
	}
}

// runUntilEmpty turns the wheel until it is empty. It returns false if ctx has ended.
func (w *wheel) runUntilEmpty(ctx context.Context) bool {
	tick := time.NewTicker(wheelTick)
	defer tick.Stop()
	for left := true; left; {
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
		left = w.expireSlot()
	}
	return true
}

// expireSlot expires the calls in the next slot, and says whether there are other calls.
func (w *wheel) expireSlot() (left bool) {
	w.mu.Lock()
	var expired []*call
	for c := w.slots[w.at]; c != nil; {
		next := c.next
		if c.revolutions > 0 {
			c.revolutions--
		} else {
			w.unlink(c)
			expired = append(expired, c)
		}
		c = next
	}
	w.at = (w.at + 1) % wheelSlots
	w.turns++
	left = w.pending > 0
	w.mu.Unlock()
	for _, c := range expired {
		w.expire(c)
	}
	return left
}
