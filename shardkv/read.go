package shardkv

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// readyRead is a read that this replica may answer: the read's index is applied.
type readyRead struct {
	call    *call
	group   *group
	shard   shardmap.ShardID
	request machine.Query
	spread  requests.Spread     // of request, if that has keys in several shards
	further *requests.Further   // of request, if that is a scan of several shards
	parts   []requests.PartRead // if set, request is empty
	program *program            // likewise
	apart   bool                // it is answered by a goroutine of its own, and may read as many pages as it needs
	turn    *batches.Claim      // for the next run of its program, if it has waited for memory
	index   raft.Index          // the read sees at least the entries through here
	// exact reads must notice keys that have expired by the clock but not yet by the group's
	// time.
	exact bool
	stale time.Duration // how old the answer may be
	tries int
	locks int // how often it found a locked key
}

// read asks for the read's index. When that is applied, the read is queued for answerReads.
func (s *Server) read(host Host, ready *readyRead, q *flotillav1.Request) {
	g, c := ready.group, ready.call
	ready.exact = true
	options := multiraft.ReadOptions{
		Lease:    q.GetConsistency() == flotillav1.Consistency_LEASE,
		Follower: q.GetFollower() || c.nearby,
		Prompt:   c.nearby,
	}
	if q.GetConsistency() == flotillav1.Consistency_STALE {
		options.Stale = time.Duration(q.GetStalenessMs()) * time.Millisecond
		options.Follower = true // if the last answer of the leader is too old
		ready.exact, ready.stale = false, options.Stale
	}
	if options.Follower && !s.leads(host, g.id) {
		ready.exact = false // only a leader can commit the time
	}
	host.ReadIndex(g.id, options, func(index raft.Index, err error) {
		ready.index = index
		switch {
		case err != nil && c.nearby:
			s.answer(c, s.askLeader(host, g.id))
			return
		case err != nil:
			s.answer(c, s.failure(host, g.id, err))
			return
		}
		s.queueRead(ready)
	})
}

func (s *Server) queueRead(r *readyRead) {
	if !s.reads.push(r) {
		s.answer(r.call, stopping())
	}
}

// answerReads answers reads of one group. A few reads of single keys are looked up in the
// store; all others are answered from one view.
func (s *Server) answerReads(batch []*readyRead) {
	looked, others := s.lookUp(batch)
	s.answerViewed(append(others, s.answerLooked(looked)...))
}

// answerViewed answers reads of one group from one view.
func (s *Server) answerViewed(batch []*readyRead) {
	batch = s.answerSlow(batch)
	if len(batch) == 0 {
		return
	}
	g := batch[0].group
	for _, r := range batch {
		r.countWrites()
	}
	view, err := g.replica.View()
	if err != nil {
		for _, r := range batch {
			s.answer(r.call, s.readFailed(r.group.id, r.shard, err))
		}
		return
	}
	defer view.Close()
	state, err := machine.ReadGroup(view)
	applied, indexErr := view.Index()
	err = errors.Join(err, indexErr)
	for _, r := range batch {
		switch {
		case !s.wanted(r):
		case err != nil:
			s.answer(r.call, s.readFailed(r.group.id, r.shard, err))
		default:
			s.answerRead(view, state, applied, r)
		}
	}
}

// answerSlow takes reads out of a batch that may take long, and answers each from a view of its own. So the
// others need not wait for them.
func (s *Server) answerSlow(batch []*readyRead) (others []*readyRead) {
	isSlow := func(r *readyRead) bool { return r.program != nil && r.program.Slow }
	if s.options.Manual || len(batch) == 1 && batch[0].apart || !slices.ContainsFunc(batch, isSlow) {
		return batch
	}
	for _, r := range batch {
		if !isSlow(r) {
			others = append(others, r)
		} else if r.apart = true; !s.runners.run(func() { s.answerViewed([]*readyRead{r}) }) {
			s.answer(r.call, stopping())
		}
	}
	return others
}

// answerApart answers a program that needs very many pages, apart from other reads. If it has lacked memory, it waits
// for the turn first.
func (s *Server) answerApart(r *readyRead, short bool) {
	r.apart = true
	if !s.runners.run(func() {
		if short {
			turn := &batches.Claim{Of: s.memory}
			turn.WaitForTurn(s.ctx)
			defer turn.Release()
			r.turn = turn
		}
		s.answerViewed([]*readyRead{r})
	}) {
		s.answer(r.call, stopping())
	}
}

// wanted reports whether the read must still be answered. If there is no room for the answer, it
// answers BUSY.
func (s *Server) wanted(r *readyRead) bool {
	if r.call.answered.Load() { // its time is up
		return false
	}
	if r.call.room != nil && !r.call.room() {
		s.answer(r.call, &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: "too many answers wait to be sent on this connection"})
		return false
	}
	return true
}

// answerRead answers from the view. It checks in the same view that the group serves the shard, and
// that no transaction has locked what is read.
func (s *Server) answerRead(view *statestore.View, state machine.GroupRecord, applied raft.Index, r *readyRead) {
	switch {
	case r.parts != nil:
		s.answerParts(view, state, applied, r)
		return
	case r.spread != nil:
		s.readSpread(view, state, applied, r)
		return
	case r.program != nil:
		s.answerProgram(view, state, applied, r)
		return
	}
	record, free, err := r.ownership(view, applied, r.shard)
	if err == nil && !free && record.State.Serves() {
		var waits bool
		waits, state.Time, err = s.readWaits(view, state.Time, applied, r, record.Incarnation)
		if waits {
			return
		}
	}
	var a *machine.Answer
	var soonest int64
	if err == nil {
		a, soonest, err = r.evaluate(view, state, record)
	}
	if err != nil {
		s.answer(r.call, s.readFailed(r.group.id, r.shard, err))
		return
	}
	if r.further != nil && a.Refused == machine.CodeOK {
		s.finishFurther(view, state.Time, applied, r, a, soonest)
		return
	}
	s.finishRead(r, a, soonest)
}

// finishRead answers a read. If a key in the answer has expired by the clock, the group's time
// is committed first.
func (s *Server) finishRead(r *readyRead, a *machine.Answer, soonest int64) {
	if s.needsTime(r, soonest) {
		return
	}
	w := requests.EncodeAnswer(a, r.call.id)
	r.meterAnswer(w)
	r.spread.Restore(w)
	s.answer(r.call, w)
}

// needsTime reports whether a read cannot be answered, because soonest has passed by the clock but not by the group's
// time. It then takes care of the read.
func (s *Server) needsTime(r *readyRead, soonest int64) bool {
	switch {
	case soonest == 0:
		return false
	case r.call.nearby && soonest <= (*s.host.Load()).GroupClock(r.group.id):
		s.answer(r.call, s.leaderOnly(r.group.id)) // the leader will commit the time first
		return true
	}
	return r.exact && s.timeFirst(r, soonest)
}

// meterAnswer counts the size of an answer, before its results are in the order of the request.
func (r *readyRead) meterAnswer(w *flotillav1.Response) {
	if r.spread == nil || len(w.Results) != len(r.spread) {
		r.group.meter.answered(r.shard, largePart(w))
		return
	}
	for i, at := range r.spread {
		r.group.meter.answered(at.Shard, resultsBytes(w.Results[i:i+1]))
	}
}

// timeTriesMax limits how often the time is committed for one read. It is needed once, or twice
// if the leader changes.
const timeTriesMax = 3

// timeFirst commits the group's time and queues the read again, if soonest has passed by the
// clock. It returns false if the read can be answered.
func (s *Server) timeFirst(r *readyRead, soonest int64) bool {
	host := *s.host.Load()
	if soonest > host.GroupClock(r.group.id) || r.tries >= timeTriesMax {
		return false
	}
	r.tries++
	host.ProposeUrgent(r.group.id, machine.EncodeCommand(machine.TimeOnly{}), func(res multiraft.Result) {
		switch {
		case res.Err == nil:
			s.queueRead(r)
		case errors.Is(res.Err, multiraft.ErrUnknown):
			// Whether the time was committed does not matter to a read.
			s.answer(r.call, &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: res.Err.Error()})
		default:
			s.answer(r.call, s.failure(host, r.group.id, res.Err))
		}
	})
	return true
}

// evaluate answers the read from the view. soonest is the earliest expiry of a key that the
// answer depends on, 0 if none expires.
func (r *readyRead) evaluate(view *statestore.View, state machine.GroupRecord, record machine.ShardRecord) (a *machine.Answer, soonest int64, err error) {
	switch {
	case !state.Born:
		return machine.Refuse(machine.CodeUnavailable, "the group does not know its shards yet"), 0, nil
	case !record.State.Serves():
		return machine.NotServed(r.group.id, r.shard, record), 0, nil
	}
	return r.request.Run(view, r.shard, record.Incarnation, state.Time)
}

// ownership is a shard's record in the view. free means that the shard certainly has no locked keys.
func (r *readyRead) ownership(view *statestore.View, applied raft.Index, shard shardmap.ShardID) (record machine.ShardRecord, free bool, err error) {
	if record, free, ok := r.group.machine.owned.at(applied, shard); ok {
		return record, free, nil
	}
	record, err = machine.ReadShard(view, shard)
	return record, false, err
}

// readQueue holds reads until a reader takes them, those of one group together. The host's
// limit on reads bounds it.
type readQueue struct {
	mu      sync.Mutex // guards what follows
	byGroup map[raft.GroupID][]*readyRead
	order   []raft.GroupID // groups with reads, the longest waiting first
	closed  bool
	arrived chan struct{} // has an element if there are reads
}

// readBatchMax limits how many reads are answered from one view.
const readBatchMax = 512

func newReadQueue() *readQueue {
	return &readQueue{byGroup: make(map[raft.GroupID][]*readyRead), arrived: make(chan struct{}, readers)}
}

// push queues a read. It returns false if the queue is closed.
func (q *readQueue) push(r *readyRead) bool {
	q.mu.Lock()
	if q.closed {
		q.mu.Unlock()
		return false
	}
	waiting := q.byGroup[r.group.id]
	q.byGroup[r.group.id] = append(waiting, r)
	first := len(waiting) == 0
	if first {
		q.order = append(q.order, r.group.id)
	}
	q.mu.Unlock()
	if first {
		signal(q.arrived)
	}
	return true
}

// close closes the queue, and returns the reads that are left.
func (q *readQueue) close() (left []*readyRead) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	for _, reads := range q.byGroup {
		left = append(left, reads...)
	}
	return left
}

// pop takes the reads of the group that has waited longest.
func (q *readQueue) pop() []*readyRead {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.order) == 0 {
		return nil
	}
	id := q.order[0]
	q.order = q.order[1:]
	batch := q.byGroup[id]
	if len(batch) > readBatchMax {
		q.byGroup[id] = batch[readBatchMax:]
		q.order = append(q.order, id)
		return batch[:readBatchMax:readBatchMax]
	}
	delete(q.byGroup, id)
	return batch
}

// run answers reads until ctx ends.
func (q *readQueue) run(ctx context.Context, answer func([]*readyRead)) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-q.arrived:
		}
		for batch := q.pop(); batch != nil; batch = q.pop() {
			answer(batch)
		}
	}
}
