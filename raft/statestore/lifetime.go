package statestore

import (
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// lifetime tells the parts of a store whether it has failed or is closing.
type lifetime struct {
	stop *disk.Stop
	// closing is closed when the store's loops must end.
	closing chan struct{}

	// mu ensures that users.Add does not race with users.Wait.
	mu           sync.Mutex
	refusesUsers bool
	// users keeps Pebble open while files are being listed or checked.
	users sync.WaitGroup
}

func newLifetime(o Options) *lifetime {
	return &lifetime{stop: disk.NewStop(o.Logger.With("store", "state"), o.OnFatal), closing: make(chan struct{})}
}

// fail stops the store, because disk errors are not retried. It returns err.
func (l *lifetime) fail(err error) error {
	l.stop.Fail(err)
	return err
}

// onEach calls the function handle for each signal, until the store closes.
func (l *lifetime) onEach(signals <-chan struct{}, handle func()) {
	for {
		select {
		case <-signals:
			handle()
		case <-l.closing:
			return
		}
	}
}

// Sleep waits for d and returns true. If the store closes, it returns false at once.
func (l *lifetime) Sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-l.closing:
	}
	return !l.isClosing()
}

func (l *lifetime) isClosing() bool {
	select {
	case <-l.closing:
		return true
	default:
		return false
	}
}

// ClosedErr returns ErrClosed once the store closes.
func (l *lifetime) ClosedErr() error {
	if l.isClosing() {
		return ErrClosed
	}
	return nil
}

// KeepOpen keeps Pebble open until the caller calls release. It fails if the store has stopped or is closed.
func (l *lifetime) KeepOpen() (release func(), err error) {
	if err := l.stop.Err(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refusesUsers {
		return nil, ErrClosed
	}
	l.users.Add(1)
	return l.users.Done, nil
}

// awaitUsers makes KeepOpen fail from now on, and waits until its earlier callers have released Pebble.
func (l *lifetime) awaitUsers() {
	l.mu.Lock()
	l.refusesUsers = true
	l.mu.Unlock()
	l.users.Wait()
}
