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
	pollEvery = time.Second
	// heartbeatEvery is how often a page gets at least the time. web/feed.js has the silence after which it gives up.
	heartbeatEvery = 2 * time.Second
	// A page that is more than revisionsKept revisions behind gets the whole state.
	revisionsKept = 30
)

// feed polls the cluster while browsers show the web page, and sends these listeners the changes as JSON merge patches.
type feed struct {
	options Options

	// mu guards the fields below.
	mu        sync.Mutex
	listeners [audienceCount]int
	// revisions holds the latest revisions, oldest first. It is empty while there are no listeners.
	revisions []*revision
	// published is closed when a new revision is published.
	published chan struct{}
	stop      context.CancelFunc
	closed    bool
	running   sync.WaitGroup
}

// audience is a class of listeners that get the same data.
type audience int

const (
	// withoutNames is the audience that must not see key names.
	withoutNames audience = iota
	// withNames is the audience that may see key names.
	withNames
	// audienceCount is the number of audiences.
	audienceCount
)

// revision is the state at one time, encoded for each audience.
type revision struct {
	number uint64
	// changes holds the patch from the previous revision. It is nil for an audience without listeners.
	changes [audienceCount][]byte
	// fullState encodes the complete state. It is set only in the latest revision.
	fullState [audienceCount]func() []byte
}

func newFeed(o Options) *feed { return &feed{options: o, published: make(chan struct{})} }

var (
	errTooManyPages = errors.New("too many pages of this node are open")
	errStopping     = errors.New("the node is stopping")
)

// follow sends the current state to a listener, and then each change. It returns when ctx ends, send fails or the
// feed is closed.
func (f *feed) follow(ctx context.Context, viewers audience, send func(event string, data []byte) error) error {
	if err := f.join(viewers); err != nil {
		return err
	}
	defer f.leave(viewers)
	last := uint64(0)
	for {
		pending, next := f.updateSince(last, viewers)
		if pending.fullState != nil {
			if err := send("state", pending.fullState()); err != nil {
				return err
			}
		}
		for _, change := range pending.changes {
			if err := send("change", change); err != nil {
				return err
			}
		}
		last = pending.last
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

func (f *feed) join(viewers audience) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch listenerCount := f.listeners[withoutNames] + f.listeners[withNames]; {
	case f.closed:
		return errStopping
	case listenerCount >= f.options.PagesMax:
		return errTooManyPages
	case listenerCount == 0:
		ctx, stop := context.WithCancel(context.Background())
		f.stop = stop
		f.running.Go(func() { f.run(ctx) })
	}
	f.listeners[viewers]++
	return nil
}

func (f *feed) leave(viewers audience) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.listeners[viewers]--
	if f.listeners[withoutNames]+f.listeners[withNames] == 0 {
		f.stop()
		f.revisions = nil
	}
}

// update is the data that brings a listener up to date. It holds the whole state, some changes, or nothing.
type update struct {
	fullState func() []byte
	changes   [][]byte
	// last is the revision that the listener has after the update.
	last uint64
}

// updateSince returns the update for a listener that has received all revisions up to the number last. The channel is
// closed when there is a newer revision.
func (f *feed) updateSince(last uint64, viewers audience) (update, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.revisions) == 0 {
		return update{last: last}, f.published
	}
	latest := f.revisions[len(f.revisions)-1]
	pending := update{last: latest.number}
	for _, rev := range f.revisions {
		if rev.number > last {
			pending.changes = append(pending.changes, rev.changes[viewers])
		}
	}
	if missed := latest.number - last; uint64(len(pending.changes)) < missed || slices.ContainsFunc(pending.changes, isNil) {
		pending.changes = nil
		pending.fullState = latest.fullState[viewers]
	}
	return pending, f.published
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
		close(f.published)
		if f.stop != nil {
			f.stop()
		}
	}
	f.mu.Unlock()
	f.running.Wait()
}

// run polls the cluster until ctx ends.
func (f *feed) run(ctx context.Context) {
	o := newObserver(f.options)
	before, lastSent := new(State), time.Time{}
	for number := uint64(1); ; {
		began := time.Now()
		state := o.poll(ctx, before)
		if change := changeOf(before, state, began.Sub(lastSent) >= heartbeatEvery); len(change) > 0 {
			if f.publish(ctx, newRevision(number, before, state, change, f.activeAudiences())) {
				number++
			}
			before = state
			lastSent = began
		}
		if tick.Sleep(ctx, time.Until(began.Add(pollEvery))) != nil {
			return
		}
	}
}

func (f *feed) activeAudiences() (isActive [audienceCount]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for a, n := range f.listeners {
		isActive[a] = n > 0
	}
	return isActive
}

// publish adds a revision and wakes the listeners. It does nothing if ctx has ended, because another call of run may
// have started since.
func (f *feed) publish(ctx context.Context, rev *revision) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() != nil || f.closed {
		return false
	}
	if n := len(f.revisions); n > 0 {
		f.revisions[n-1].fullState = [audienceCount]func() []byte{}
	}
	f.revisions = append(f.revisions[max(0, len(f.revisions)+1-revisionsKept):], rev)
	close(f.published)
	f.published = make(chan struct{})
	return true
}

func newRevision(number uint64, before, state *State, change map[string]any, isActive [audienceCount]bool) *revision {
	rev := &revision{number: number}
	for viewers := range audienceCount {
		rev.fullState[viewers] = sync.OnceValue(func() []byte { return encode(state.shownTo(viewers)) })
		if number > 1 && isActive[viewers] {
			rev.changes[viewers] = encode(shownTo(viewers, change, before, state))
		}
	}
	return rev
}

func encode(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		// Every State can be encoded as JSON.
		panic(err)
	}
	return text
}
