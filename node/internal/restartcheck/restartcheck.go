package restartcheck

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	// restartCheckEvery is how long a result of Options.CheckRestart is reused.
	restartCheckEvery = time.Second
	// restartCheckWait is how long after the start of a check a caller still waits for it. The planner needs the node's
	// reports, so a slow file system must not delay them for long.
	restartCheckWait = 100 * time.Millisecond
	// restartCheckHungAfter is how long a check may run before it is reported as a problem. A restart would read the
	// same files, and hang too.
	restartCheckHungAfter = 10 * time.Second
)

// Checker finds out whether the node could restart with its current configuration files, for the cluster's status. It runs
// node.Options.CheckRestart in at most one goroutine, and caches the result. A file read cannot be canceled, so that
// goroutine may outlive the node. It therefore uses no other part of the node.
type Checker struct {
	// mu guards the fields below. It is not held during a check.
	mu sync.Mutex
	// done is closed when the running check ends. It is nil if no check is running.
	done               chan struct{}
	startedAt, endedAt time.Time
	err                error
	closed             bool
}

// Problems starts the check if it is due, waits briefly for it, and returns the latest result.
func (r *Checker) Problems(check func() error) []string {
	if check == nil {
		return nil
	}
	r.startIfDue(check)
	r.waitBriefly()
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.done != nil && time.Since(r.startedAt) >= restartCheckHungAfter:
		return []string{fmt.Sprintf("it could not restart: reading its configuration, key and password files takes more than %v", restartCheckHungAfter)}
	case r.err != nil:
		return []string{strings.ToValidUTF8("it could not restart: "+r.err.Error(), "?")}
	}
	return nil
}

func (r *Checker) startIfDue(check func() error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed || r.done != nil || time.Since(r.endedAt) < restartCheckEvery {
		return
	}
	r.done = make(chan struct{})
	r.startedAt = time.Now()
	go func() { r.finish(check()) }()
}

func (r *Checker) finish(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
	r.endedAt = time.Now()
	close(r.done)
	r.done = nil
}

// waitBriefly waits until the running check has ended, or has run for restartCheckWait.
func (r *Checker) waitBriefly() {
	r.mu.Lock()
	done, remaining := r.done, restartCheckWait-time.Since(r.startedAt)
	r.mu.Unlock()
	if done == nil {
		return
	}
	select {
	case <-done:
	case <-time.After(remaining):
	}
}

// Close prevents further checks, and waits briefly for a running one.
func (r *Checker) Close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.waitBriefly()
}
