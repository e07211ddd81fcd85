package node

import (
	"context"
	"sync"
	"sync/atomic"
)

// lifecycle holds the state that all goroutines of a node share: the signal to stop,
// and the fatal error.
type lifecycle struct {
	// ctx is canceled when the node begins to close its parts.
	ctx    context.Context
	cancel context.CancelFunc
	// running tracks the goroutines that must end before the connections and stores close.
	running sync.WaitGroup

	// stopping is true once the node no longer serves.
	stopping atomic.Bool
	// failOnce ensures that only the first fatal error is reported.
	failOnce sync.Once
	// failed delivers the fatal error; see Node.Failed.
	failed chan error
	// crashed is true after a fatal error. The stop that follows does not count as orderly.
	crashed atomic.Bool

	// closeOnce ensures that Stop closes the parts only once.
	closeOnce sync.Once
	// closeDone is closed when all parts are closed.
	closeDone chan struct{}
	// closeErr is the result of closing the parts. It is valid once closeDone is closed.
	closeErr error
}

// makeContext creates the node's context and channels.
func (l *lifecycle) makeContext() {
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.failed = make(chan error, 1)
	l.closeDone = make(chan struct{})
}

// run runs work in a goroutine that must end before the connections and stores close.
func (l *lifecycle) run(work func(context.Context)) { l.running.Go(func() { work(l.ctx) }) }
