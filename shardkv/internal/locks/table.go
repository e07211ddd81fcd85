package locks

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Key is a key of a group.
type Key struct {
	Shard shardmap.ShardID
	Name  string
}

// Span is a range of keys in one shard.
type Span struct {
	Shard shardmap.ShardID
	machine.Span
}

func (s Span) contains(k Key) bool { return s.Shard == k.Shard && s.Contains([]byte(k.Name)) }

func (s Span) overlaps(other Span) bool { return s.Shard == other.Shard && s.Overlaps(&other.Span) }

// blocker is something that requests wait for: a holder, or an earlier request. A request waits for one
// blocker at a time.
type blocker[H, W any] struct {
	blockedWaiters []*Waiter[H, W]
	// holder is nil if the blocker is a request.
	holder *Holder[H, W]
}

// Holder holds the locks on a set of keys. After Hold, the caller may change only Committed and Vacancies.
type Holder[H, W any] struct {
	blocker[H, W]
	// Owner is opaque data for the caller.
	Owner H
	Keys  []Key
	// Spans are the ranges that a transaction has compared. They block all requests but Reads.
	Spans []Span
	// IsMark is true if the holder does not block Locks whose LockHolder is a mark too.
	IsMark bool
	// IsFence is true if the holder blocks only Writes. A fence protects a command that keeps failing because of them.
	IsFence bool
	// Ticket is not 0 for a full fence, which blocks all requests except those whose Waiter.Fence has the same ticket.
	Ticket uint64
	// Committed is true once the lock is committed to the log.
	Committed bool
	// Vacancies is the number of further Lock requests that may share the holder, and VacantBytes limits their total
	// size. The caller sets Vacancies to 0 to stop further sharing.
	Vacancies, VacantBytes int
	// Class must equal the Class of a Lock request that shares the holder.
	Class Class

	// addedAt is the value of Table.arrivalCount when the holder was added.
	addedAt uint64
	// isReleasing is true if the release is proposed, so that Writes, Decides and Locks may follow it in the log.
	isReleasing bool
}

// Class is a label that the caller defines. Only Lock requests of the same class may share a holder.
type Class byte

// Mode is what a request does with its keys.
type Mode byte

// The modes of a request. The package comment shows what each of them waits for.
const (
	Write Mode = iota
	Decide
	Read
	Barrier
	Lock
)

// Waiter is a request for keys. The caller may change the exported fields while the waiter is not in the table.
type Waiter[H, W any] struct {
	blocker[H, W]
	Mode Mode
	// Keys must not contain duplicates.
	Keys  []Key
	Spans []Span
	// AwaitedHolder is an optional holder that the request waits for, regardless of its keys.
	AwaitedHolder *Holder[H, W]
	// LockHolder is the holder that gets the keys when a Lock request is admitted. The table replaces it if the request
	// shares an existing holder.
	LockHolder *Holder[H, W]
	// Fence is an optional full fence. The table holds it from the moment at which it admits the request.
	Fence *Holder[H, W]
	// IsExclusive is true if a Lock request must not share a holder.
	IsExclusive bool
	// Class restricts sharing to holders of the same class.
	Class Class
	// Bytes is the memory that the request uses while it waits.
	Bytes int
	// Owner is opaque data for the caller.
	Owner W

	arrivalNumber uint64
	// blockedBy is nil if the request is not waiting.
	blockedBy *blocker[H, W]
	state     state
}

// state is the progress of a request. It is zero until the request enters the table.
type state byte

const (
	// A waiting request has had no effect.
	waiting state = iota + 1
	// An admitted request may take effect.
	admitted
	// A finished request is answered or is being refused, and must not be admitted.
	finished
)

// Table orders the requests of one group. H and W are the types of the owners of holders and waiters. It is not safe
// for concurrent use.
type Table[H, W any] struct {
	keys map[Key]*queue[H, W]
	// holders lists all holders, oldest first.
	holders []*Holder[H, W]
	// heldSpans has the spans of all holders, by shard.
	heldSpans map[shardmap.ShardID][]heldSpan[H, W]
	// spanWaiters lists the queued requests that have Spans, in the order of arrival.
	spanWaiters  []*Waiter[H, W]
	queued       map[*Waiter[H, W]]struct{}
	queuedBytes  int
	arrivalCount uint64
}

// queue has the holders of a key, and the requests that name it, in the order of arrival. A key can have
// several holders: fences, and a lock that follows the release of another one in the log.
type queue[H, W any] struct {
	holders []*Holder[H, W]
	waiters []*Waiter[H, W]
	// holdersBuf backs holders in the usual case of a single holder.
	holdersBuf [1]*Holder[H, W]
}

// NewTable makes an empty table.
func NewTable[H, W any]() Table[H, W] {
	return Table[H, W]{keys: make(map[Key]*queue[H, W]), heldSpans: make(map[shardmap.ShardID][]heldSpan[H, W]),
		queued: make(map[*Waiter[H, W]]struct{})}
}

// IsIdle reports whether there are neither holders nor requests.
func (t *Table[H, W]) IsIdle() bool { return len(t.holders) == 0 && len(t.queued) == 0 }

// Size returns how many requests are in the table, and the memory that they take.
func (t *Table[H, W]) Size() (requests, bytes int) { return len(t.queued), t.queuedBytes }

// Contains reports whether a request is in the table.
func (t *Table[H, W]) Contains(w *Waiter[H, W]) bool {
	_, ok := t.queued[w]
	return ok
}

// Holders returns all holders, the oldest first.
func (t *Table[H, W]) Holders() []*Holder[H, W] { return t.holders }

// Waiters returns all requests in the table, in the order of arrival.
func (t *Table[H, W]) Waiters() []*Waiter[H, W] {
	return slices.SortedFunc(maps.Keys(t.queued), byArrival)
}

func byArrival[H, W any](a, b *Waiter[H, W]) int {
	return cmp.Compare(a.arrivalNumber, b.arrivalNumber)
}

// Outcome is what Enter does with a request.
type Outcome byte

// The outcomes of Enter.
const (
	Admitted Outcome = iota
	// Queued means that the request is queued. A later call returns it when it is admitted.
	Queued
	// Refused means that the request is blocked, and was not allowed to wait.
	Refused
)

// Enter admits a request if nothing blocks it. Otherwise it queues the request if mayWait is true. A request that was
// in the table before keeps its position. blockingHolder is nil if the blocker is another request.
func (t *Table[H, W]) Enter(w *Waiter[H, W], mayWait bool) (outcome Outcome, blockingHolder *Holder[H, W]) {
	t.assignArrival(w)
	b := t.blockerOf(w)
	if b != nil && !mayWait {
		return Refused, b.holder
	}
	if b != nil || w.Mode == Barrier {
		t.enqueue(w)
	}
	if b != nil {
		w.waitFor(b)
		return Queued, b.holder
	}
	t.admit(w)
	return Admitted, nil
}

// Retry queues a request that has found a key locked, even if the table has admitted it before. The request keeps its
// position. Retry returns the requests that are admitted as a result, which may include w.
func (t *Table[H, W]) Retry(w *Waiter[H, W]) (ready []*Waiter[H, W]) {
	t.assignArrival(w)
	// Enqueue w before its keys are released, so that later requests cannot overtake it.
	t.enqueue(w)
	ready = t.Abandon(w)
	if outcome, _ := t.Enter(w, true /* mayWait */); outcome != Admitted {
		return ready
	}
	ready = append(ready, w)
	if w.Mode == Barrier {
		return ready
	}
	return append(ready, t.unblock(&w.blocker)...)
}

// Abandon releases the keys of an admitted Lock, unless the lock is committed. It returns the newly admitted requests.
func (t *Table[H, W]) Abandon(w *Waiter[H, W]) (ready []*Waiter[H, W]) {
	if w.Mode != Lock || w.LockHolder.Committed {
		return nil
	}
	return t.Release(w.LockHolder)
}

// BlockingHolder returns the holder that a request waits for, or nil if it waits for another request.
func (w *Waiter[H, W]) BlockingHolder() *Holder[H, W] {
	if w.blockedBy == nil {
		return nil
	}
	return w.blockedBy.holder
}

// SkipAwaitedHolder stops w from waiting for w.AwaitedHolder, and admits it unless something else blocks it. It returns the newly
// admitted requests.
func (t *Table[H, W]) SkipAwaitedHolder(w *Waiter[H, W]) (ready []*Waiter[H, W]) {
	if w.state != waiting || w.AwaitedHolder == nil || w.blockedBy != &w.AwaitedHolder.blocker {
		return nil
	}
	w.blockedBy.blockedWaiters = Remove(w.blockedBy.blockedWaiters, w)
	temporaryBlocker := blocker[H, W]{blockedWaiters: []*Waiter[H, W]{w}}
	w.AwaitedHolder = nil
	return t.unblock(&temporaryBlocker)
}

// WaitersBlockedBy returns the requests that wait for a holder, in the order of arrival.
func (t *Table[H, W]) WaitersBlockedBy(h *Holder[H, W]) []*Waiter[H, W] {
	waiters := slices.DeleteFunc(slices.Clone(h.blockedWaiters), func(w *Waiter[H, W]) bool { return w.state != waiting })
	slices.SortFunc(waiters, byArrival)
	return waiters
}

// Refuse marks a waiting request, so that it is never admitted. It returns false if the request is not waiting. The
// request stays in the table until Leave.
func (t *Table[H, W]) Refuse(w *Waiter[H, W]) bool {
	if w.state != waiting {
		return false
	}
	w.state = finished
	return true
}

// Leave removes a request that is answered, or a Barrier that is no longer needed. It returns the newly admitted requests.
func (t *Table[H, W]) Leave(w *Waiter[H, W]) (ready []*Waiter[H, W]) {
	w.state = finished
	if !t.dequeue(w) {
		return nil
	}
	return t.unblock(&w.blocker)
}

// Hold adds a holder, unless it is already in the table.
func (t *Table[H, W]) Hold(h *Holder[H, W]) {
	if h.holder != nil {
		return
	}
	h.holder = h
	h.addedAt = t.arrivalCount
	t.holders = append(t.holders, h)
	for _, k := range h.Keys {
		q := t.queueOf(k)
		q.holders = append(q.holders, h)
	}
	t.holdSpans(h)
}

// TryAddKey adds k to the keys of h, unless another holder has it. It reports whether h now holds k.
func (t *Table[H, W]) TryAddKey(h *Holder[H, W], k Key) bool {
	if others := t.HoldersOf(k); len(others) > 0 {
		return others[0] == h
	}
	t.AddSharedKey(h, k)
	return true
}

// AddSharedKey gives a holder another key, even if other holders have it.
func (t *Table[H, W]) AddSharedKey(h *Holder[H, W], k Key) {
	q := t.queueOf(k)
	if !slices.Contains(q.holders, h) {
		q.holders = append(q.holders, h)
		h.Keys = append(h.Keys, k)
	}
}

// SetReleasing records that the release of a holder was proposed. If isProposed is false, it records instead
// that the proposal has failed. It returns the newly admitted requests.
func (t *Table[H, W]) SetReleasing(h *Holder[H, W], isProposed bool) (ready []*Waiter[H, W]) {
	h.isReleasing = isProposed
	if !isProposed {
		return nil
	}
	return t.unblock(&h.blocker)
}

// IsReleasing reports whether the release of a holder is proposed.
func (h *Holder[H, W]) IsReleasing() bool { return h.isReleasing }

// Release removes a holder if it is in the table. It returns the newly admitted requests.
func (t *Table[H, W]) Release(h *Holder[H, W]) (ready []*Waiter[H, W]) {
	if h.holder == nil {
		return nil
	}
	h.holder = nil
	h.isReleasing = false
	h.Committed = false
	t.holders = Remove(t.holders, h)
	t.releaseSpans(h)
	for _, k := range h.Keys {
		q := t.keys[k]
		q.holders = Remove(q.holders, h)
		t.dropIfEmpty(k, q)
	}
	return t.unblock(&h.blocker)
}

// IsWaitedFor reports whether requests wait for the holder.
func (h *Holder[H, W]) IsWaitedFor() bool { return len(h.blockedWaiters) > 0 }

// IsHeld reports whether a holder is in the table.
func (h *Holder[H, W]) IsHeld() bool { return h.holder != nil }

// HoldersOf returns the holders of a key.
func (t *Table[H, W]) HoldersOf(k Key) []*Holder[H, W] {
	q := t.keys[k]
	if q == nil {
		return nil
	}
	return q.holders
}

// WaitersOf returns the requests in the queue of a key.
func (t *Table[H, W]) WaitersOf(k Key) []*Waiter[H, W] {
	if q := t.keys[k]; q != nil {
		return q.waiters
	}
	return nil
}

// IsHeldIn reports whether a key in a span may have a holder.
func (t *Table[H, W]) IsHeldIn(s Span) bool {
	return len(t.heldSpans[s.Shard]) > 0 || slices.ContainsFunc(t.holders, func(h *Holder[H, W]) bool { return slices.ContainsFunc(h.Keys, s.contains) })
}

// assignArrival gives a request its position in the order of arrival, unless it has one.
func (t *Table[H, W]) assignArrival(w *Waiter[H, W]) {
	if w.arrivalNumber == 0 {
		t.arrivalCount++
		w.arrivalNumber = t.arrivalCount
	}
}

func (w *Waiter[H, W]) waitFor(b *blocker[H, W]) {
	w.blockedBy = b
	w.state = waiting
	b.blockedWaiters = append(b.blockedWaiters, w)
}

// admit marks a request as admitted and dequeues it. Only a Barrier stays in the table, until Leave.
func (t *Table[H, W]) admit(w *Waiter[H, W]) {
	w.state = admitted
	if w.Fence != nil {
		t.Hold(w.Fence)
	}
	if w.Mode == Barrier {
		return
	}
	t.dequeue(w)
	if w.Mode != Lock {
		return
	}
	if h := t.shareableHolder(w); h != nil {
		w.LockHolder = h
		h.Vacancies--
		h.VacantBytes -= w.Bytes
		for _, k := range w.Keys {
			t.TryAddKey(h, k)
		}
		return
	}
	t.Hold(w.LockHolder)
}

// shareableHolder returns a holder of one of w's keys that w can share, or nil.
func (t *Table[H, W]) shareableHolder(w *Waiter[H, W]) *Holder[H, W] {
	for _, k := range w.Keys {
		for _, h := range t.HoldersOf(k) {
			if h.canShare(w) {
				return h
			}
		}
	}
	return nil
}

// canShare reports whether a Lock can share the holder.
func (h *Holder[H, W]) canShare(w *Waiter[H, W]) bool {
	return h.Vacancies > 0 && h.VacantBytes >= w.Bytes && h.Class == w.Class && !w.IsExclusive
}

// unblock rechecks the requests that wait for b, after b was removed or began its release. It returns those that it
// admits.
func (t *Table[H, W]) unblock(b *blocker[H, W]) (ready []*Waiter[H, W]) {
	pendingBlockers := []*blocker[H, W]{b}
	for len(pendingBlockers) > 0 {
		blocked := pendingBlockers[0].blockedWaiters
		pendingBlockers[0].blockedWaiters = nil
		pendingBlockers = pendingBlockers[1:]
		slices.SortFunc(blocked, byArrival)
		for _, w := range blocked {
			w.blockedBy = nil
			if w.state == finished {
				// The request is being refused. Leave will remove it.
				continue
			}
			if next := t.blockerOf(w); next != nil {
				w.waitFor(next)
				if w.isFenced() {
					pendingBlockers = append(pendingBlockers, &w.blocker)
				}
				continue
			}
			t.admit(w)
			ready = append(ready, w)
			if w.Mode != Barrier {
				pendingBlockers = append(pendingBlockers, &w.blocker)
			}
		}
	}
	return ready
}

// blockerOf finds something that the request has to wait for, nil if there is nothing.
func (t *Table[H, W]) blockerOf(w *Waiter[H, W]) *blocker[H, W] {
	if h := w.AwaitedHolder; h != nil && h.IsHeld() && h.blocks(w) {
		return &h.blocker
	}
	// A request overtakes those that wait if it has a fence already, because they may wait for that fence.
	hasFence := w.Fence != nil && slices.ContainsFunc(t.holders, w.HasTicketOf)
	overtakes := func(other *Waiter[H, W]) bool {
		return other.isFenced() || (hasFence && other.state == waiting) || (w.isMark() && other.isMark())
	}
	var sharedHolder *Holder[H, W]
	for _, k := range w.Keys {
		q := t.keys[k]
		if q == nil {
			continue
		}
		for _, h := range q.holders {
			if w.Mode == Lock && h.canShare(w) && (sharedHolder == nil || sharedHolder == h) {
				sharedHolder = h
			} else if h.blocks(w) {
				return &h.blocker
			}
		}
		for i := q.countEarlier(w) - 1; w.Mode == Lock && i >= 0; i-- {
			if !overtakes(q.waiters[i]) {
				return &q.waiters[i].blocker
			}
		}
	}
	for _, s := range w.Spans {
		for _, h := range t.holders {
			if h.blocks(w) && slices.ContainsFunc(h.Keys, s.contains) {
				return &h.blocker
			}
		}
	}
	if h := t.holderOfSpanOver(w); h != nil {
		return &h.blocker
	}
	if w.Mode != Lock {
		return nil
	}
	for _, other := range t.spanWaiters {
		if other.arrivalNumber < w.arrivalNumber && !overtakes(other) && slices.ContainsFunc(other.Spans, w.touches) {
			return &other.blocker
		}
	}
	return nil
}

// HasTicketOf reports whether h is a full fence that the request may pass. h may be nil.
func (w *Waiter[H, W]) HasTicketOf(h *Holder[H, W]) bool {
	return h != nil && w.Fence != nil && w.Fence.Ticket == h.Ticket
}

func (w *Waiter[H, W]) isMark() bool { return w.Mode == Lock && w.LockHolder.IsMark }

// isFenced reports whether a request waits for a fence. No Lock waits behind it: the fenced command may itself
// wait for that Lock's transaction.
func (w *Waiter[H, W]) isFenced() bool {
	return w.blockedBy != nil && w.blockedBy.holder != nil && w.blockedBy.holder.IsFence
}

// blocks reports whether a request for h's keys must wait for h. A Lock does not wait for its own holder, which is in
// the table if an earlier attempt was committed in the meantime.
func (h *Holder[H, W]) blocks(w *Waiter[H, W]) bool {
	switch {
	case h.Ticket != 0:
		return !w.HasTicketOf(h)
	case h.IsFence:
		return w.Mode == Write && w.arrivalNumber > h.addedAt
	case w.Mode == Lock && w.LockHolder == h, h.IsMark && w.isMark():
		return false
	}
	return !h.isReleasing || w.Mode == Read || w.Mode == Barrier
}

// enqueue puts a request into the queues of its keys, unless it is there.
func (t *Table[H, W]) enqueue(w *Waiter[H, W]) {
	if _, exists := t.queued[w]; exists {
		return
	}
	t.queued[w] = struct{}{}
	t.queuedBytes += w.Bytes
	for _, k := range w.Keys {
		q := t.queueOf(k)
		q.waiters = slices.Insert(q.waiters, q.countEarlier(w), w)
	}
	if len(w.Spans) > 0 {
		i, _ := slices.BinarySearchFunc(t.spanWaiters, w, byArrival)
		t.spanWaiters = slices.Insert(t.spanWaiters, i, w)
	}
}

// dequeue undoes enqueue. It returns false if the request was not there.
func (t *Table[H, W]) dequeue(w *Waiter[H, W]) bool {
	if _, exists := t.queued[w]; !exists {
		return false
	}
	delete(t.queued, w)
	t.queuedBytes -= w.Bytes
	for _, k := range w.Keys {
		q := t.keys[k]
		i := q.countEarlier(w)
		q.waiters = slices.Delete(q.waiters, i, i+1)
		t.dropIfEmpty(k, q)
	}
	if len(w.Spans) > 0 {
		t.spanWaiters = Remove(t.spanWaiters, w)
	}
	if w.blockedBy != nil {
		w.blockedBy.blockedWaiters = Remove(w.blockedBy.blockedWaiters, w)
		w.blockedBy = nil
	}
	return true
}

// countEarlier returns the number of requests in the queue that arrived before w.
func (q *queue[H, W]) countEarlier(w *Waiter[H, W]) int {
	i, _ := slices.BinarySearchFunc(q.waiters, w, byArrival)
	return i
}

func (t *Table[H, W]) queueOf(k Key) *queue[H, W] {
	q := t.keys[k]
	if q == nil {
		q = new(queue[H, W])
		q.holders = q.holdersBuf[:0]
		t.keys[k] = q
	}
	return q
}

func (t *Table[H, W]) dropIfEmpty(k Key, q *queue[H, W]) {
	if len(q.holders)+len(q.waiters) == 0 {
		delete(t.keys, k)
	}
}

// Remove removes one element. It searches from both ends, because usually the newest or the oldest element leaves
// first.
func Remove[T comparable](list []T, element T) []T {
	for first, last := 0, len(list)-1; first <= last; first, last = first+1, last-1 {
		if list[last] == element {
			return slices.Delete(list, last, last+1)
		}
		if list[first] == element {
			return slices.Delete(list, first, first+1)
		}
	}
	return list
}

// SortUnique sorts keys and removes duplicates.
func SortUnique(keys []Key) []Key {
	if len(keys) > 1 {
		slices.SortFunc(keys, func(a, b Key) int {
			return cmp.Or(cmp.Compare(a.Shard, b.Shard), strings.Compare(a.Name, b.Name))
		})
		keys = slices.Compact(keys)
	}
	return keys
}
