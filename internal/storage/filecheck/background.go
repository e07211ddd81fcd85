package filecheck

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
)

// This file scrubs a node's files in the background: once per period, a pass reads all of them slowly to find damage.

const (
	// firstPause delays the first pass, so that it does not slow down a starting node.
	firstPause = time.Minute
	// passShare is the part of the period over which a pass is spread. The rest is a reserve for restarts and slow disks.
	passShare = 0.5
	// pauseMax limits the pause after a file, so that the pass over a small store ends sooner.
	pauseMax = time.Hour
	// bytesPerSecond is the speed at which a file is read without a Pacer.
	bytesPerSecond = 20 << 20
	// A file with a problem is checked again after retryMin. The pause doubles up to retryMax.
	retryMin = 10 * time.Second
	retryMax = 10 * time.Minute
	// alarmPause is the shortest time between two reactions to Options.Alarm, which each failed read signals.
	alarmPause = time.Second
)

var errTurnedOff = errors.New("the background check was turned off")

// SetPeriod sets how often Run begins a pass, with immediate effect. 0 turns the passes off.
func (c *Checker) SetPeriod(period time.Duration) {
	if c.period.Swap(int64(period)) != int64(period) {
		wakeup.Send(c.periodChanged)
	}
}

// Run does the background work until ctx ends. Before it returns, it waits for the call of Check that is reading, if
// any, and keeps further calls from reading. The stores can then be closed.
func (c *Checker) Run(ctx context.Context) {
	defer func() { c.readSlot <- struct{}{} }()
	var retries sync.WaitGroup
	defer retries.Wait()
	retries.Go(func() { c.retryProblems(ctx) })
	for c.wait(ctx, time.Now(), func(period time.Duration) time.Duration { return min(period, firstPause) }) == nil {
		var err error
		for err == nil {
			err = c.runPass(ctx)
		}
		if ctx.Err() == nil && !errors.Is(err, errTurnedOff) {
			c.options.Logger.Warn("could not check the files, will retry", "err", err)
		}
	}
}

// wait returns once the passes are enabled and a pause has elapsed since the start time. The function pauseFor
// computes the pause from the current period.
func (c *Checker) wait(ctx context.Context, start time.Time, pauseFor func(period time.Duration) time.Duration) error {
	for ctx.Err() == nil {
		var due <-chan time.Time
		if period := time.Duration(c.period.Load()); period > 0 {
			due = time.After(pauseFor(period) - time.Since(start))
		}
		select {
		case <-due:
			return nil
		case <-c.periodChanged:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// waitForPass waits until a period has elapsed since the last pass began. A pass on demand counts too.
func (c *Checker) waitForPass(ctx context.Context) error {
	for {
		began := c.LastPass().Began
		if began.After(time.Now()) {
			return nil // The clock was set back, so the age of that pass is unknown.
		}
		err := c.wait(ctx, began, func(period time.Duration) time.Duration { return period })
		if err != nil || c.LastPass().Began.Equal(began) {
			return err
		}
	}
}

// runPass finishes the current pass. If there is none, it waits for the next one and runs it.
func (c *Checker) runPass(ctx context.Context) error {
	progress := c.record.Load().Current
	if progress.Began.IsZero() {
		if err := c.waitForPass(ctx); err != nil {
			return err
		}
		progress.Began = time.Now()
	}
	files, err := c.list(ctx, 0)
	if err != nil {
		return err
	}
	if progress.Done == 0 {
		for _, f := range files {
			progress.Through = max(progress.Through, f.Number)
		}
	}
	files = slices.DeleteFunc(files, func(f File) bool { return f.Number != 0 && (f.Number <= progress.Done || f.Number > progress.Through) })
	total := max(1, progress.Bytes+totalBytes(files))
	for i, f := range files {
		began := time.Now()
		finding, err := c.checkSlowly(ctx, f, total)
		if err != nil {
			return err
		}
		progress.add(f, finding)
		if f.Number != 0 {
			progress.Done = f.Number
			c.update(func(r *record) { r.Current = progress })
		}
		if i == len(files)-1 {
			break
		}
		pause := func(period time.Duration) time.Duration { return min(timeFor(f.Bytes, total, period), pauseMax) }
		if err := c.wait(ctx, began, pause); err != nil {
			return err
		}
	}
	progress.Ended = time.Now()
	c.update(func(r *record) {
		r.complete(progress.Pass)
		r.Current = position{}
	})
	return nil
}

// timeFor returns the share of a pass's duration that is allotted to some bytes, if the whole pass has passBytes.
func timeFor(bytes, passBytes int64, period time.Duration) time.Duration {
	return time.Duration(passShare * float64(period) * min(1, float64(bytes)/float64(passBytes)))
}

// pause is called after each step of reading a file. It does not pause once the time for the bytes read so far is up,
// so that a pass ends in time.
func (c *Checker) pause(ctx context.Context, elapsed time.Duration, bytesRead int64, allotted time.Duration) error {
	switch {
	case elapsed >= allotted:
		return ctx.Err()
	case c.options.Pacer != nil:
		return c.options.Pacer.Spend(ctx, pace.NotACopy, stepBytes)
	}
	return tick.Sleep(ctx, min(time.Duration(bytesRead)*(time.Second/bytesPerSecond), allotted)-elapsed)
}

// checkSlowly checks a file as part of a pass over total bytes.
func (c *Checker) checkSlowly(ctx context.Context, f File, total int64) (Finding, error) {
	began := time.Now()
	finding, err := c.check(ctx, f, func(bytesRead int64) error {
		period := time.Duration(c.period.Load())
		if period <= 0 {
			return errTurnedOff
		}
		return c.pause(ctx, time.Since(began), bytesRead, timeFor(bytesRead, total, period))
	})
	if err == nil {
		c.recordFinding(f, finding)
	}
	return finding, err
}

// retryProblems checks suspect files and those with open problems, even if the passes are off. A repair may have become
// possible, or the store may no longer need the file.
func (c *Checker) retryProblems(ctx context.Context) {
	for pause := retryMin; ; pause = min(2*pause, retryMax) {
		var due <-chan time.Time
		if len(c.Problems()) > 0 {
			due = time.After(pause)
		}
		select {
		case <-due:
			c.retry(ctx)
		case <-c.options.Alarm:
			c.retry(ctx)
			_ = tick.Sleep(ctx, alarmPause)
		case <-c.problemFound:
			pause = retryMin / 2
		case <-ctx.Done():
			return
		}
	}
}

func (c *Checker) retry(ctx context.Context) {
	files, _ := c.list(ctx, 0) // If that fails, the problems stay open.
	for _, f := range files {
		if !f.Suspect && !slices.ContainsFunc(c.Problems(), f.hasProblem) {
			continue
		}
		began := time.Now()
		finding, err := c.check(ctx, f, func(bytesRead int64) error { return c.pause(ctx, time.Since(began), bytesRead, math.MaxInt64) })
		if err == nil {
			c.recordFinding(f, finding)
		}
	}
}
