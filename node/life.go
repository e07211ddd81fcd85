package node

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"syscall"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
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
	// stopCause holds the flotillav1.StopCause of that error.
	stopCause atomic.Int32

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

// stopCauseOf classifies a fatal error for the other nodes. It leaves out the errors that need not stop the node as a whole,
// such as that of a second process with a copy of its data.
func stopCauseOf(err error) flotillav1.StopCause {
	switch {
	case errors.Is(err, raft.ErrConflictsCommitted):
		return flotillav1.StopCause_STOP_CAUSE_DIVERGED
	case errors.Is(err, raft.ErrNewerVersion):
		return flotillav1.StopCause_STOP_CAUSE_OLD_RELEASE
	case errors.Is(err, syscall.EIO), errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EROFS), statestore.IsDamage(err):
		return flotillav1.StopCause_STOP_CAUSE_DISK
	}
	return flotillav1.StopCause_STOP_CAUSE_UNSPECIFIED
}
