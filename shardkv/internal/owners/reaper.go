package owners

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// ownersMax limits the owners that a node sweeps at once. It ignores further reports, which the state machine repeats.
	ownersMax = 4096
	// walksMax limits the key lists of which a node holds a page. Other sweeps wait.
	walksMax = 64
	// groupsAtOnce limits the requests in progress for one key list.
	groupsAtOnce = 32
	// keysPerRequest keeps a request within the limits of a program, which reads up to 256 KiB for each key.
	keysPerRequest = 128
	timeoutMs      = 2_000
)

// Node is what a Reaper needs from its node.
type Node struct {
	// Send carries out a request on any node, with all rights. It calls done once.
	Send func(q *flotillav1.Request, done func(*flotillav1.Response, error))
	// GroupOf returns the group that probably serves a key.
	GroupOf func(key []byte) raft.GroupID
	// Go runs a task in a goroutine. It returns false if the node is stopping.
	Go func(task func()) bool
}

// Reaper deletes the keys of owners (leases of clients) that have ended. For a live owner, it prunes the list of its keys:
// it drops those that were deleted or overwritten. The state machine reports when an owner is due for this check, a sweep.
// The Reaper stores nothing, and may give up at any step. It is safe for concurrent use.
type Reaper struct {
	ctx  context.Context
	node Node
	// walks is a semaphore that enforces walksMax.
	walks chan struct{}

	// mu guards isDueAgain.
	mu sync.Mutex
	// isDueAgain has an element for each owner that is being swept. It is true if another report has arrived meanwhile.
	isDueAgain map[ownership.ID]bool
}

// NewReaper returns a reaper that works until ctx ends.
func NewReaper(ctx context.Context, node Node) *Reaper {
	return &Reaper{ctx: ctx, node: node, walks: make(chan struct{}, walksMax), isDueAgain: make(map[ownership.ID]bool)}
}

// OnDue begins to sweep an owner whose key list is due. It does not block.
func (r *Reaper) OnDue(id ownership.ID) {
	if !r.begin(id) {
		return
	}
	r.node.Go(func() {
		r.sweep(id)
		for !r.finish(id) {
			r.sweep(id)
		}
	})
}

// begin reports whether the caller must sweep the owner.
func (r *Reaper) begin(id ownership.ID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, isRunning := r.isDueAgain[id]
	if !isRunning && len(r.isDueAgain) >= ownersMax {
		return false
	}
	r.isDueAgain[id] = isRunning
	return !isRunning
}

// finish returns false if the caller must sweep the owner again.
func (r *Reaper) finish(id ownership.ID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isDueAgain[id] {
		r.isDueAgain[id] = false
		return false
	}
	delete(r.isDueAgain, id)
	return true
}

// sweep ignores errors, because the state machine reports the key list again.
func (r *Reaper) sweep(id ownership.ID) {
	next, err := r.run(ownership.Command{Op: ownership.Sweep, ID: id}, id.Lease(), id.KeyList())
	if err != nil || sweepResult(next.N) == nothingToDo {
		return
	}
	select {
	case r.walks <- struct{}{}:
		defer func() { <-r.walks }()
	case <-r.ctx.Done():
		return
	}
	w := &walk{reaper: r, id: id, hasEnded: sweepResult(next.N) == removeKeys, failedGroups: make(map[raft.GroupID]bool)}
	w.run()
}

// entry is an entry of a key list.
type entry struct{ name, stamp []byte }

// walk is one pass through a key list.
type walk struct {
	reaper *Reaper
	id     ownership.ID
	// hasEnded is true if the walk removes the owner's keys, and false if it only prunes the key list.
	hasEnded bool

	// mu guards the fields below while the groups of a page are visited.
	mu sync.Mutex
	// failedGroups has the groups that the rest of the walk skips, so that it waits for each of them only once.
	failedGroups map[raft.GroupID]bool
	// obsolete has the operands of the page's Forget.
	obsolete [][]byte
}

func (w *walk) run() {
	for from := []byte{}; ; {
		page, err := w.list(from)
		if err != nil || len(page) == 0 {
			return
		}
		w.visitPage(page)
		if len(w.obsolete) > 0 {
			forget := ownership.Command{Op: ownership.Forget, ID: w.id, Operands: w.obsolete}
			if _, err := w.reaper.run(forget, w.id.Lease(), w.id.KeyList()); err != nil {
				return
			}
		}
		from = slices.Concat(page[len(page)-1].name, []byte{0})
	}
}

func (w *walk) list(from []byte) (page []entry, err error) {
	r, err := w.reaper.run(ownership.Command{Op: ownership.List, ID: w.id, Operands: [][]byte{from}}, w.id.KeyList())
	for i := 0; i+1 < len(r.List); i += 2 {
		page = append(page, entry{r.List[i], r.List[i+1]})
	}
	return page, err
}

// visitPage sets w.obsolete to the entries of a page whose keys the owner no longer has.
func (w *walk) visitPage(page []entry) {
	w.obsolete = nil
	byGroup := make(map[raft.GroupID][]entry)
	for _, e := range page {
		if group := w.reaper.node.GroupOf(e.name); !w.failedGroups[group] {
			byGroup[group] = append(byGroup[group], e)
		}
	}
	var visits errgroup.Group
	visits.SetLimit(groupsAtOnce)
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		visits.Go(func() error {
			w.visitGroup(group, byGroup[group])
			return nil
		})
	}
	visits.Wait()
}

func (w *walk) visitGroup(group raft.GroupID, entries []entry) {
	visit := w.findDisowned
	if w.hasEnded {
		visit = w.remove
	}
	for chunk := range slices.Chunk(entries, keysPerRequest) {
		obsolete, err := visit(chunk)
		w.record(group, obsolete, err)
		if err != nil {
			return
		}
	}
}

func (w *walk) record(group raft.GroupID, obsolete []entry, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failedGroups[group] = err != nil
	for _, e := range obsolete {
		w.obsolete = append(w.obsolete, e.name, e.stamp)
	}
}

// remove deletes the keys that the owner still has. It returns all entries, unless it fails.
func (w *walk) remove(entries []entry) (obsolete []entry, err error) {
	names := make([][]byte, len(entries))
	for i, e := range entries {
		names[i] = e.name
	}
	if _, err := w.reaper.run(ownership.Command{Op: ownership.Remove, ID: w.id, Operands: names}, names...); err != nil {
		return nil, err
	}
	return entries, nil
}

// findDisowned returns the entries whose keys do not have the owner's mark.
func (w *walk) findDisowned(entries []entry) (obsolete []entry, err error) {
	gets := make([]*flotillav1.Op, len(entries))
	for i, e := range entries {
		gets[i] = &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: e.name, NoValue: true, AnyType: true}}}
	}
	results, err := w.reaper.send(gets...)
	for i, result := range results {
		if result.GetExpireAtMs() != w.id.Number().Mark(entries[i].name) {
			obsolete = append(obsolete, entries[i])
		}
	}
	return obsolete, err
}

// run runs a command that uses the given stored names.
func (r *Reaper) run(c ownership.Command, names ...[]byte) (reply.Reply, error) {
	run := &flotillav1.Run{Args: c.Args(), Others: names, Reads: c.Op == ownership.List}
	results, err := r.send(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
	if err != nil {
		return reply.Reply{}, err
	}
	decoded, err := reply.Decode(results[0].GetValue())
	if err == nil && decoded.IsError() {
		err = errors.New(decoded.Text)
	}
	return decoded, err
}

// send returns a result for each operation, or an error.
func (r *Reaper) send(ops ...*flotillav1.Op) ([]*flotillav1.Result, error) {
	type answer struct {
		response *flotillav1.Response
		err      error
	}
	answers := make(chan answer, 1)
	r.node.Send(&flotillav1.Request{Ops: ops, TimeoutMs: timeoutMs}, func(response *flotillav1.Response, err error) {
		answers <- answer{response, err}
	})
	select {
	case <-r.ctx.Done():
		return nil, r.ctx.Err()
	case a := <-answers:
		switch {
		case a.err != nil:
			return nil, a.err
		case len(a.response.GetResults()) != len(ops):
			return nil, errors.New("the answer does not fit the request")
		}
		return a.response.GetResults(), nil
	}
}
