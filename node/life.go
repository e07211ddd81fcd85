package node

import (
	"context"
	"sync"
	"sync/atomic"
)

// life is what all goroutines of a node share: the signal to end, and the error that
// ends the node.
type life struct {
	ctx     context.Context // done when the node closes its parts
	end     context.CancelFunc
	running sync.WaitGroup // goroutines that end before the connections and stores close

	stopping atomic.Bool // the node no longer serves
	failing  sync.Once   // only the first fatal error is reported
	failed   chan error  // delivers it; see Node.Failed
	// crashed is true after a fatal error. The stop that follows does not count as orderly.
	crashed atomic.Bool
	// damaged has an element if damage was found that has not been counted as a failure yet.
	damaged chan struct{}

	closing  sync.Once     // Stop closes the parts once
	closed   chan struct{} // closed when that is done
	closeErr error         // of that; valid after closed
}

// makeContext makes the node's context.
func (l *life) makeContext() {
	l.ctx, l.end = context.WithCancel(context.Background())
	l.failed, l.closed = make(chan error, 1), make(chan struct{})
	l.damaged = make(chan struct{}, 1)
}
