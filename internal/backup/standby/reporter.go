package standby

import (
	"context"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// reportEvery is the maximum interval between a follower's reports to the standby.
const reportEvery = time.Second

// reporter tells a standby cluster how far its follower, the process that feeds it from the primary's archive, has come.
// Progress is a cut: the point in time of a record (an increment) of the archive. The reports also serve as heartbeats,
// and let the standby's clock advance, which is held back so that no key expires early.
type reporter struct {
	// source is the location of the archive.
	source string
	// wake has an element if there is something new to report.
	wake chan struct{}

	// mu guards progress.
	mu       sync.Mutex
	progress sendProgress
}

// sendProgress says what a follower has sent to the standby.
type sendProgress struct {
	// last is the latest record that was sent, or nil at first. A slice that is being compared may lack its changes.
	last *backup.Record
	// cut is the cut of the latest record that the standby has in all slices.
	cut int64
	// clockLimit is how far the standby's clock may go.
	clockLimit int64
	// token is the last fencing token whose writes are complete.
	token uint64
}

// update records the progress of a send. The cut and the clock limit never decrease.
func (r *reporter) update(s sendProgress) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.last != r.progress.last {
		wakeup.Send(r.wake)
	}
	s.cut = max(s.cut, r.progress.cut)
	s.clockLimit = max(s.clockLimit, r.progress.clockLimit)
	r.progress = s
}

func (r *reporter) current() sendProgress {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.progress
}

// run reports until ctx ends, or the standby refuses. It calls onFinishRequest if a take-over has asked the follower to
// finish without the archive.
func (r *reporter) run(ctx context.Context, target *backup.Target, onFinishRequest func()) error {
	for {
		s := r.current()
		lag := backup.UnknownLag
		if s.last != nil {
			lag = max(0, time.Since(s.last.Time()))
		}
		finishing, err := target.HoldClockAndReport(ctx, s.clockLimit, lag, &flotillav1.StandbyReport{Source: r.source, Cut: s.cut, WrittenRound: s.token})
		if backup.IsPermanent(err) {
			return err
		}
		if finishing {
			onFinishRequest()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.wake:
		case <-time.After(reportEvery):
		}
	}
}
