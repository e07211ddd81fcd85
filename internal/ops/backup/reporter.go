package backup

import (
	"context"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// reportEvery is the maximum interval between a follower's reports to the standby.
const reportEvery = time.Second

// reporter reports a follower's progress to the standby. The reports also serve as heartbeats.
type reporter struct {
	// source is the location of the archive.
	source string
	// wake has an element if there is something new to report.
	wake chan struct{}

	// mu guards sent.
	mu   sync.Mutex
	sent sent
}

// sent says what a follower has sent to the standby.
type sent struct {
	// last is the record that the standby has, except for a slice that is being compared. It is nil at first.
	last *Record
	// cut is the cut of the latest record that the standby has in all slices.
	cut int64
	// until is how far the standby's clock may go.
	until int64
	// round is the last round that has been written completely.
	round uint64
}

// update records the progress of a send. The cut and the clock limit never decrease.
func (r *reporter) update(s sent) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.last != r.sent.last {
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
	s.cut = max(s.cut, r.sent.cut)
	s.until = max(s.until, r.sent.until)
	r.sent = s
}

func (r *reporter) current() sent {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sent
}

// run reports until ctx ends, or the standby refuses. It calls finish if a take-over has given up the archive.
func (r *reporter) run(ctx context.Context, to *Target, finish func()) error {
	for {
		s := r.current()
		lag := unknownLag
		if s.last != nil {
			lag = max(0, time.Since(s.last.Time()))
		}
		finishing, err := to.hold(ctx, s.until, lag, &flotillav1.StandbyReport{Source: r.source, Cut: s.cut, WrittenRound: s.round})
		if IsLasting(err) {
			return err
		}
		if finishing {
			finish()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.wake:
		case <-time.After(reportEvery):
		}
	}
}
