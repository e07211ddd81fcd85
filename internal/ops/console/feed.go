package console

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	lookEvery    = time.Second
	timeEvery    = 10 * time.Second
	editionsKept = 30 // a page that is further behind gets the whole state
)

// feed looks at the cluster as long as there are listeners.
type feed struct {
	options Options

	mu        sync.Mutex // guards what follows
	listeners [audiences]int
	editions  []*edition    // the latest ones, ascending; none without listeners
	next      chan struct{} // closed when there is another edition
	stop      context.CancelFunc
	closed    bool
	running   sync.WaitGroup
}

// audience is who gets the same data.
type audience int

const (
	anybody   audience = iota
	withNames          // may see names of keys
	audiences
)

// edition is the state at some time, for all audiences.
type edition struct {
	number  uint64
	changes [audiences][]byte        // since the edition before; nil for an audience without listeners
	whole   [audiences]func() []byte // only the latest edition has them
}

func newFeed(o Options) *feed { return &feed{options: o, next: make(chan struct{})} }

var (
	errTooManyPages = errors.New("too many pages of this node are open")
	errStopping     = errors.New("the node is stopping")
)

// follow sends the state to a listener, and then each change, until ctx ends or send fails.
func (f *feed) follow(ctx context.Context, who audience, send func(event string, data []byte) error) error {
	if err := f.join(who); err != nil {
		return err
	}
	defer f.leave(who)
	last := uint64(0)
	for {
		n, next := f.since(last, who)
		if n.whole != nil {
			if err := send("state", n.whole()); err != nil {
				return err
			}
		}
		for _, change := range n.changes {
			if err := send("change", change); err != nil {
				return err
			}
		}
		last = n.last
		select {
		case <-next:
		case <-ctx.Done():
			return ctx.Err()
		}
		if f.isClosed() {
			return errStopping
		}
	}
}

func (f *feed) join(who audience) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch all := f.listeners[anybody] + f.listeners[withNames]; {
	case f.closed:
		return errStopping
	case all >= f.options.PagesMax:
		return errTooManyPages
	case all == 0:
		ctx, stop := context.WithCancel(context.Background())
		f.stop = stop
		f.running.Go(func() { f.run(ctx) })
	}
	f.listeners[who]++
	return nil
}

func (f *feed) leave(who audience) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.listeners[who]--
	if f.listeners[anybody]+f.listeners[withNames] == 0 {
		f.stop()
		f.editions = nil
	}
}

// update is what a listener has to get: the whole state, or changes, or nothing.
type update struct {
	whole   func() []byte
	changes [][]byte
	last    uint64 // edition that they lead to
}

// since returns the update after an edition, and a channel that is closed when there is another.
func (f *feed) since(last uint64, who audience) (update, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.editions) == 0 {
		return update{last: last}, f.next
	}
	latest := f.editions[len(f.editions)-1]
	n := update{last: latest.number}
	for _, e := range f.editions {
		if e.number > last {
			n.changes = append(n.changes, e.changes[who])
		}
	}
	if missed := latest.number - last; uint64(len(n.changes)) < missed || slices.ContainsFunc(n.changes, isNil) {
		n.changes, n.whole = nil, latest.whole[who]
	}
	return n, f.next
}

func isNil(b []byte) bool { return b == nil }

func (f *feed) isClosed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.closed
}

func (f *feed) close() {
	f.mu.Lock()
	if !f.closed {
		f.closed = true
		close(f.next)
		if f.stop != nil {
			f.stop()
		}
	}
	f.mu.Unlock()
	f.running.Wait()
}

// run looks at the cluster until ctx ends.
func (f *feed) run(ctx context.Context) {
	o := newObserver(f.options)
	before, timed := new(State), time.Time{}
	for number := uint64(1); ; {
		began := time.Now()
		state := o.look(ctx, before)
		if change := changeOf(before, state, began.Sub(timed) >= timeEvery); len(change) > 0 {
			if f.publish(ctx, newEdition(number, before, state, change, f.present())) {
				number++
			}
			before, timed = state, began
		}
		if tick.Sleep(ctx, time.Until(began.Add(lookEvery))) != nil {
			return
		}
	}
}

func (f *feed) present() (who [audiences]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for a, n := range f.listeners {
		who[a] = n > 0
	}
	return who
}

// publish adds an edition, unless ctx has ended: then another run may have begun.
func (f *feed) publish(ctx context.Context, e *edition) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() != nil || f.closed {
		return false
	}
	if n := len(f.editions); n > 0 {
		f.editions[n-1].whole = [audiences]func() []byte{}
	}
	f.editions = append(f.editions[max(0, len(f.editions)+1-editionsKept):], e)
	close(f.next)
	f.next = make(chan struct{})
	return true
}

func newEdition(number uint64, before, state *State, change map[string]any, present [audiences]bool) *edition {
	e := &edition{number: number}
	for who := range audiences {
		e.whole[who] = sync.OnceValue(func() []byte { return encode(state.shownTo(who)) })
		if number > 1 && present[who] {
			e.changes[who] = encode(shownTo(who, change, before, state))
		}
	}
	return e
}

func encode(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err) // there is a text for every State
	}
	return text
}
