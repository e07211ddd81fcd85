package shardkv

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// transactions are those on several shards that have locked keys of a group, or that the group has
// decided, as this replica has committed them; and the requests that wait for them.
type transactions struct {
	// busy means that there may be something in the rest. Otherwise requests need not look.
	busy atomic.Bool
	// slows means that the requests of some shard are slowed down.
	slows atomic.Bool

	mu          sync.Mutex // guards what follows; never held while something is proposed, sent or answered
	locks.Table            // of keys that transactions lock, fences, and shards that move
	open        map[machine.TxnNumber]*openTxn
	batches     locks.Table // of keys on which programs run
	sharing     sharing
	homes       shardmap.Homes // of programs that other groups run on keys of this one
	arrivals    []*arrival
	paces       []*pace
	decisions
	resolves   []*machine.Resolve // to be proposed here
	ready      []*waiter          // can go on
	continuing bool               // a goroutine carries them out, in their order
	led        bool               // this node led the group when it looked last
	scanAt     time.Time          // when to look at all transactions again
	// closed makes the answer to requests that would have to wait. It is set once, when the server stops
	// or the replica is removed.
	closed func() *flotillav1.Response
}

// openTxn is a transaction that has locked keys of the group, or is about to.
type openTxn struct {
	locks.Holder
	number  machine.TxnNumber
	intent  *machine.Intent // nil until this replica has committed its Prepare
	prepare *waiter         // its Prepare, until that holds the keys
	doubt   doubt
}

// openTxn returns a transaction that locks keys, and notes it if it is new.
func (t *transactions) openTxn(number machine.TxnNumber, keys []locks.Key) *openTxn {
	x := t.open[number]
	if x == nil {
		x = &openTxn{number: number}
		x.Owner, x.Keys = x, keys
		t.open[number] = x
	}
	return x
}

// held are the transactions that hold keys, the oldest first.
func (t *transactions) held() (all []*openTxn) {
	for _, h := range t.Holders() {
		if x, is := h.Owner.(*openTxn); is {
			all = append(all, x)
		}
	}
	return all
}

// releaseTxn releases the keys of a transaction that is over.
func (t *transactions) releaseTxn(x *openTxn) {
	delete(t.open, x.number)
	if w := x.prepare; w != nil && t.Has(&w.Waiter) { // the client has repeated it at this leader
		again := t.openTxn(x.number, x.Keys)
		again.prepare, w.Locks = w, &again.Holder
	}
	t.resume(t.Release(&x.Holder))
}

// forgetPrepare forgets the transaction of a Prepare that is answered, unless it holds keys.
func (t *transactions) forgetPrepare(w *waiter) {
	if w.Mode != locks.Lock || w.program != nil {
		return
	}
	x := w.Locks.Owner.(*openTxn)
	if t.open[x.number] == x && x.prepare == w && !x.Held() && !t.Has(&w.Waiter) {
		delete(t.open, x.number)
	}
}

// txnSend is a message to the group that serves a shard.
type txnSend struct {
	request  *flotillav1.Request
	answered func(t *transactions, r *flotillav1.Response, now time.Time) // r is nil if there was no answer
}

// txnsCommitted records what a commit has changed.
func (s *Server) txnsCommitted(g *group, n *machine.TxnChanges) {
	if !n.Anew && len(n.Prepared)+len(n.Resolved)+len(n.Decided)+len(n.Forgotten) == 0 {
		return
	}
	t := &g.txns
	t.mu.Lock()
	t.committed(n)
	busy, urgent := t.updateBusy(), len(t.ready) > 0 || t.led && len(t.fresh) > 0
	t.mu.Unlock()
	if busy {
		s.txns.look(g, urgent)
	}
}

func (t *transactions) committed(n *machine.TxnChanges) {
	if n.Anew {
		t.anew(n)
	}
	for _, number := range n.Resolved {
		if x := t.open[number]; x != nil {
			t.releaseTxn(x)
		}
	}
	for _, in := range n.Prepared {
		x := t.open[in.Number] // the leader has it already
		if x == nil {
			x = t.openTxn(in.Number, keysOfParts(in.Parts))
		}
		t.Hold(&x.Holder)
		x.intent, x.Committed = in, true
	}
	for _, home := range n.Forgotten {
		t.forgotten(home)
	}
	for _, d := range n.Decided {
		t.decided(d)
	}
}

// anew drops what a restored replica does not have.
func (t *transactions) anew(n *machine.TxnChanges) {
	for _, x := range t.held() {
		if !slices.ContainsFunc(n.Prepared, func(in *machine.Intent) bool { return in.Number == x.number }) {
			t.releaseTxn(x)
		}
	}
	for _, x := range slices.Clone(t.decisions.order) {
		if !slices.ContainsFunc(n.Decided, func(d *machine.Decision) bool { return d.Home == x.Home }) {
			t.forgotten(x.Home)
		}
	}
}

// updateBusy updates busy.
func (t *transactions) updateBusy() bool {
	busy := !t.Idle() || len(t.byHome)+len(t.ready)+len(t.resolves)+len(t.forgets) > 0
	t.busy.Store(busy)
	return busy
}

// refuseAll refuses the requests that only a leader can answer.
func (t *transactions) refuseAll() (calls []*call) {
	for _, w := range t.Waiters() {
		if x := w.Owner.(*waiter); !x.anywhere {
			t.Refuse(w)
			calls = append(calls, x.call)
		}
	}
	return calls
}

// txnDrivers are the groups whose transactions need attention.
type txnDrivers struct {
	mu     sync.Mutex // guards what follows
	groups map[raft.GroupID]*group
	urgent map[raft.GroupID]*group // those with something to do at once
	allAt  time.Time               // when to check all again
	wake   chan struct{}           // has an element if there is an urgent group
}

func newTxnDrivers() *txnDrivers {
	return &txnDrivers{groups: make(map[raft.GroupID]*group), urgent: make(map[raft.GroupID]*group), wake: make(chan struct{}, 1)}
}

// look makes driveTxns check a group every txnLook for as long as it is busy, and at once if that is urgent.
func (d *txnDrivers) look(g *group, urgent bool) {
	d.mu.Lock()
	urgent = urgent || d.groups[g.id] != g
	d.groups[g.id] = g
	if urgent {
		d.urgent[g.id] = g
	}
	d.mu.Unlock()
	if urgent {
		signal(d.wake)
	}
}

func (d *txnDrivers) forget(g *group) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.groups[g.id] == g {
		delete(d.groups, g.id)
		delete(d.urgent, g.id)
	}
}

// next are the groups to check now, in ascending order. Those that have become idle are dropped. more
// means that some are left.
func (d *txnDrivers) next(now time.Time) (groups []*group, more bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	look := d.urgent
	if !now.Before(d.allAt) {
		d.allAt = now.Add(txnLook)
		maps.DeleteFunc(d.groups, func(_ raft.GroupID, g *group) bool { return !g.txns.busy.Load() })
		look = d.groups
	}
	groups = slices.SortedFunc(maps.Values(look), func(a, b *group) int { return cmp.Compare(a.id, b.id) })
	clear(d.urgent)
	return groups, len(d.groups) > 0
}

// txnLook is how often all transactions are checked. In between, only what has just happened counts.
const txnLook = 50 * time.Millisecond

// driveTxns drives the transactions of all groups until ctx ends.
func (s *Server) driveTxns(ctx context.Context) {
	timer := time.NewTimer(txnLook)
	defer timer.Stop()
	for {
		if s.txnsOnce(time.Now()) {
			timer.Reset(txnLook)
		} else {
			timer.Stop()
		}
		select {
		case <-ctx.Done():
			return
		case <-s.txns.wake:
		case <-timer.C:
		}
	}
}

// txnsOnce does what can be done now for all transactions. It returns false if there are none.
func (s *Server) txnsOnce(now time.Time) (more bool) {
	host := s.host.Load()
	if host == nil || s.options.Send == nil || s.ctx.Err() != nil {
		return false
	}
	groups, more := s.txns.next(now)
	for _, g := range groups {
		s.continueRequests(g)
		s.driveGroupTxns(*host, g, now)
	}
	return more
}

// driveGroupTxns sends decisions to participants and questions to homes, as this group's transactions need it.
func (s *Server) driveGroupTxns(host Host, g *group, now time.Time) {
	leads := s.leads(host, g.id)
	t := &g.txns
	t.mu.Lock()
	moment := g.machine.moment.Load() // with the lock held, so that it is not before the decisions that are sent
	if leads && !t.led {
		t.resendAll()
		t.resetDoubts()
	}
	t.led = leads
	if !leads {
		deposed := t.refuseAll()
		t.forgets = nil // the next leader sends all decisions again
		t.updateBusy()
		t.mu.Unlock()
		for _, c := range deposed {
			s.answer(c, s.failure(host, g.id, multiraft.ErrNotLeader))
		}
		return
	}
	all := !now.Before(t.scanAt)
	sends := t.dueResolves(now, moment, all)
	if all {
		t.scanAt = now.Add(txnLook)
		sends = append(sends, t.dueQuestions(now, moment)...)
	}
	forget := t.forget(now)
	t.updateBusy()
	t.mu.Unlock()
	if forget != nil {
		s.proposeForget(host, g, forget)
	}
	for _, send := range sends {
		s.options.Send(send.request, func(r *flotillav1.Response, err error) {
			if err != nil || r.GetCode() != flotillav1.Code_OK {
				r = nil
			}
			t.mu.Lock()
			send.answered(t, r, s.now())
			resolves := t.resolves
			t.resolves = nil
			t.updateBusy()
			t.mu.Unlock()
			for _, c := range resolves {
				s.resolve(host, g, c, func(*flotillav1.Response) {})
			}
			s.continueRequests(g)
		})
	}
}

// proposeForget drops decisions that all participants have confirmed.
func (s *Server) proposeForget(host Host, g *group, c *machine.Forget) {
	host.ProposeUrgent(g.id, machine.EncodeCommand(c), func(res multiraft.Result) {
		if res.Err == nil {
			return
		}
		t := &g.txns
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, home := range c.Homes {
			if x := t.byHome[home]; t.led && x != nil && x.left == 0 {
				t.forgets = append(t.forgets, home)
			}
		}
		t.updateBusy()
	})
}
