package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	// lookEvery is how often an idle stream looks whether its position is still its own.
	lookEvery = time.Second
	// commitTarget is how long a transaction should take at most, so that it does not time out. Large ones catch up
	// faster, because much of their cost is fixed.
	commitTarget = requestTimeout / 2
	// stepsMin is the size of the first transaction, and the least to which slow ones shrink.
	stepsMin = 256
	// aloneTries is how often a command may fail alone. A leader that has just been elected may refuse it wrongly.
	aloneTries = 3
	// announcedBytes is the size beyond which a transaction gets so much extra time that it may outlast quietTime.
	// Only a large command can make it so large.
	announcedBytes = 2 * stepBytesMax
)

// applier commits the commands of a stream.
type applier struct {
	*stream
	queue queue
	guard evictionGuard
	at    position // as it is stored

	wanted int // steps in a transaction; see resize
	most   int // also within a transaction of the source. It halves after a failure, and doubles after a success

	announced bool // since the last attempt

	failures int       // in a row
	alone    int       // of them, with a single step
	since    time.Time // of the first of them
}

// apply commits what the spool has and will get. It begins at a position of this process.
func (s *stream) apply(ctx context.Context, at position) (err error) {
	a := applier{stream: s, at: at, wanted: stepsMin, most: stepsMax}
	a.queue = queue{take: s.spool.take, slots: s.slots, end: at.cursor}
	a.guard = evictionGuard{stream: s, count: at.Evictions}
	defer a.guard.close()
	for err == nil {
		arrived, known := s.spool.size(), len(a.queue.lacking)
		a.queue.fill()
		s.im.warnOfLacking(a.queue.lacking[known:])
		switch steps := a.queue.next(a.wanted, a.most); {
		case len(steps) > 0 && a.mustAnnounce(steps):
			err = a.announce(ctx)
		case len(steps) > 0:
			err = a.tryGuarded(ctx, steps)
		case a.queue.stop != nil:
			return a.queue.stop
		default:
			err = a.idle(ctx, arrived)
		}
	}
	return err
}

// idle waits for more commands. First it stores the new ID after a failover, or that there is no more, because Finish
// waits for both. It also stores new replicas. The first handled bytes of the spool have nothing left to apply.
func (a *applier) idle(ctx context.Context, handled int64) error {
	if _, start := a.link(); start.ID != a.at.ID || a.at.More || a.knownServers() != a.at.Servers {
		return a.try(ctx, nil)
	}
	a.handled.Store(handled)
	look := time.NewTimer(lookEvery)
	defer look.Stop()
	select {
	case <-a.spool.grown:
		return nil
	case <-look.C:
		return a.reload(ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// mustAnnounce reports whether the position may stand still for so long that Finish would take the stream for applied.
func (a *applier) mustAnnounce(steps []step) bool {
	return !a.at.More && !a.announced && (a.failures > 0 || bytesOf(steps) > announcedBytes)
}

// announce tries once to note in the position that there is more.
func (a *applier) announce(ctx context.Context) error {
	next := a.at
	next.More, a.announced = true, true
	_ = a.im.commit(ctx, a.index, a.at.version, next, nil) // if it fails, it is repeated after the next attempt
	err := a.reload(ctx)
	if a.at.Offset != next.Offset { // an earlier attempt has succeeded after all
		a.failures, a.alone = 0, 0
	}
	return err
}

// tryGuarded is like try, but stops before evictions. It stores their number, because the master may forget it.
func (a *applier) tryGuarded(ctx context.Context, steps []step) error {
	evicted := a.guard.admit(ctx, steps)
	if evicted != nil {
		steps = nil
	}
	return cmp.Or(evicted, a.try(ctx, steps))
}

// try makes one attempt to commit steps. It returns nil also if there shall be another one.
func (a *applier) try(ctx context.Context, steps []step) error {
	server, start := a.link()
	next, before := a.at, a.at.version
	next.ID, next.Time = start.ID, a.gauge.read(time.Now()).source
	next.More, a.announced = a.queue.hasMore(len(steps)), false
	next.Servers = a.knownServers()
	next.TLS = server.TLS != nil
	next.Evictions = a.guard.count
	for _, s := range steps {
		next.cursor = s.after
		next.OnlyCopy = false
		next.Idle += int64(s.bytes)
		if s.run != nil {
			next.Idle = 0
		}
	}
	began := time.Now()
	failure := a.im.commit(ctx, a.index, before, next, steps)
	a.resize(len(steps), time.Since(began))
	if err := a.reload(ctx); err != nil {
		return err
	}
	if a.at.version != before { // by this attempt, or by an earlier one that had no answer
		a.most, a.failures, a.alone = min(2*a.most, stepsMax), 0, 0
		return nil
	}
	if failure == nil {
		failure = errors.New("a transaction had no effect")
	}
	return a.failed(ctx, steps, failure)
}

// resize makes transactions as large as the cluster can take within commitTarget. That depends on the commands.
func (a *applier) resize(steps int, took time.Duration) {
	switch {
	case took > commitTarget:
		a.wanted = max(int(time.Duration(steps)*commitTarget/took/2), stepsMin)
	case took < commitTarget/2:
		a.wanted = min(max(a.wanted, 2*steps), stepsMax)
	}
}

// reload reads the position, and forgets the steps before it.
func (a *applier) reload(ctx context.Context) (err error) {
	if a.at, err = a.im.readPosition(ctx, a.index); err != nil {
		return err
	}
	if a.at.Run != a.im.run || a.at.sealed {
		return errRival
	}
	a.im.commands.Add(a.queue.drop(a.at.Offset))
	a.gauge.apply(a.at.Offset)
	signal(a.applied)
	return nil
}

// failed decides what follows an attempt without effect. The transaction may have been too large, or one of its
// commands may have failed. Halving finds out in both cases.
func (a *applier) failed(ctx context.Context, steps []step, failure error) error {
	if a.failures++; a.failures == 1 {
		a.since = time.Now()
	}
	if a.most = max(len(steps)/2, 1); len(steps) == 1 {
		a.alone++
	}
	refused := errors.Is(failure, client.ErrInvalid) && !errors.Is(failure, client.ErrDenied)
	switch {
	case refused && len(steps) > 1:
		return nil
	case len(steps) == 1 && a.alone < aloneTries:
	case len(steps) == 1 && steps[0].flushes && (refused || !isFinal(failure)):
		return copyAgainError{errors.New("the source was flushed, and that deletes too many keys for one step"), false}
	case refused && len(steps) == 1:
		return stuck("cannot apply %v: %w", steps[0], failure)
	case isFinal(failure) || time.Since(a.since) > outageMax:
		return fmt.Errorf("the cluster does not take the commands: %w", failure)
	}
	return tick.Sleep(ctx, retryPauses.Wait(a.alone))
}
