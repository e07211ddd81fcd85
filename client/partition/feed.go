package partition

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// feed keeps an in-memory copy of a set's keys, such as its table of workers. It wraps a client.Mirror, and starts a new
// one if that ends, for example because the user has lost a right for a while.
type feed struct {
	stop context.CancelFunc
	// stopped is closed when the feed's goroutine has returned.
	stopped chan struct{}

	// mu guards the fields below.
	mu     sync.Mutex
	mirror *client.Mirror
	// replaced is closed when the mirror is replaced, or the feed has ended for good.
	replaced chan struct{}
	// finalErr is set when the feed has ended for good.
	finalErr error
}

// startFeed loads the keys with a prefix. ctx limits only the loading.
func startFeed(ctx context.Context, c *client.Client, prefix string) (*feed, error) {
	mirror, err := c.Mirror(ctx, prefix)
	if err != nil {
		return nil, err
	}
	f := &feed{mirror: mirror, replaced: make(chan struct{}), stopped: make(chan struct{})}
	ctx, f.stop = context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(f.stopped)
		for mirror != nil {
			err := awaitEnd(ctx, mirror)
			mirror.Close()
			mirror, err = restart(ctx, c, prefix, err)
			f.replace(mirror, err)
		}
	}()
	return f, nil
}

func awaitEnd(ctx context.Context, m *client.Mirror) error {
	for {
		changed := m.Changed()
		if err := m.Err(); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return client.ErrClosed
		}
	}
}

// restart returns the successor of a mirror that has ended with an error, or why there is none.
func restart(ctx context.Context, c *client.Client, prefix string, err error) (m *client.Mirror, _ error) {
	for failures := 0; err != nil && !isFinal(err); failures++ {
		if !pause(ctx, failures, restartPauseMax) {
			return nil, client.ErrClosed
		}
		m, err = c.Mirror(ctx, prefix)
	}
	return m, err
}

func (f *feed) replace(m *client.Mirror, finalErr error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.replaced)
	if f.finalErr = finalErr; finalErr == nil {
		f.mirror, f.replaced = m, make(chan struct{})
	}
}

// current returns the mirror, and a channel that is closed when its keys or the error change. If the error is not nil,
// the keys are outdated.
func (f *feed) current() (m *client.Mirror, changed <-chan struct{}, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.finalErr != nil {
		return f.mirror, f.replaced, f.finalErr
	}
	changed = f.mirror.Changed()
	if err := f.mirror.Err(); err != nil {
		return f.mirror, f.replaced, err
	}
	return f.mirror, changed, nil
}

// age returns how long ago the cluster has last confirmed the keys.
func (f *feed) age() time.Duration {
	m, _, _ := f.current()
	return m.Age()
}

func (f *feed) close() {
	f.stop()
	<-f.stopped
}
