package multiraft

import (
	"bytes"
	"context"
	"fmt"
	"path"
	"runtime/pprof"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// These constants set the timing of the watchdog.
const (
	// watchEvery is the time between two checks.
	watchEvery = 500 * time.Millisecond
	// diskFactor multiplies the time limit for appliers and the log, because they wait for the disk. A disk that is
	// merely slow is handled by slowDisk.
	diskFactor = 3
	// factorMax caps the factor by which the time limits grow after repeated stalls. The limits grow so that
	// leaderships do not move at every pause if all disks have long pauses.
	factorMax = 8
	// resetFactorAfter is the time without a stall after which the limits return to normal.
	resetFactorAfter = 10 * time.Minute
)

// activity lets the watchdog see whether a goroutine is busy and making progress.
type activity struct {
	// transitions counts the changes between idle and busy. It is odd while the goroutine is busy.
	transitions atomic.Uint64
	// replica is the replica that the goroutine is working on, or nil.
	replica atomic.Pointer[replica]
}

func (p *activity) markBusy() { p.transitions.Add(1) }

func (p *activity) markIdle() {
	p.replica.Store(nil)
	p.transitions.Add(1)
}

// logActivity counts the writes that were submitted to the log store, and those that have completed.
type logActivity struct{ submitted, done atomic.Uint64 }

// watchedPart is a part of the host that the watchdog monitors: a worker, an applier or the log.
type watchedPart struct {
	// name identifies the part in messages, for example "worker 1".
	name string
	// progress returns a counter that changes whenever the part makes progress, and whether the part is busy.
	progress func() (count uint64, busy bool)
	// replica returns the replica that the part is working on, or nil.
	replica func() *replica
	// stackMarker is text that identifies the part's goroutine in a goroutine dump.
	stackMarker string
	// factor multiplies the time limit. It is 1 or diskFactor.
	factor int

	lastCount uint64
	// stalledChecks counts the consecutive checks without progress.
	stalledChecks int
	stuck         bool
}

// check updates p.stuck and reports whether it has changed. A busy part is stuck after checksMax*p.factor checks
// without progress. If the disk is full, parts that wait for the disk are never stuck: the disks of all nodes may be
// full, and reads still work.
func (p *watchedPart) check(checksMax int, diskFull bool) (changed bool) {
	count, busy := p.progress()
	mayWaitForSpace := diskFull && p.factor == diskFactor
	if !busy || count != p.lastCount || mayWaitForSpace {
		p.lastCount = count
		p.stalledChecks = 0
	} else {
		p.stalledChecks++
	}
	wasStuck := p.stuck
	p.stuck = p.stalledChecks >= checksMax*p.factor
	return p.stuck != wasStuck
}

// watchdog checks that workers, appliers and the log make progress. While one of them is stuck, the host neither sends
// nor accepts messages, so that other nodes take over. The watchdog counts checks instead of measuring time, so that a
// pause of the whole process does not trigger it.
type watchdog struct {
	h     *Host
	parts []*watchedPart
	// stuck names the stuck part for Host.Stuck. It is nil if nothing is stuck.
	stuck atomic.Pointer[string]
	// noRoom is true while the disk is full; see Host.NoRoom.
	noRoom  atomic.Bool
	stop    chan struct{}
	stopped chan struct{}

	// Only the goroutine that runs the checks uses the fields below.

	// lastCheck is when checkManual last ran a check.
	lastCheck time.Time
	// factor multiplies all time limits. It doubles after each stall.
	factor int
	// healthyChecks counts the checks since the last stall.
	healthyChecks int
	// detached lists the replicas whose applier has been detached from the pool; see suspend.go.
	detached []*replica
}

func newWatchdog(h *Host) *watchdog {
	return &watchdog{h: h, factor: 1, stop: make(chan struct{}), stopped: make(chan struct{})}
}

// watch starts monitoring a worker or an applier.
func (wd *watchdog) watch(name string, p *activity, factor int) {
	wd.parts = append(wd.parts, &watchedPart{
		name: name, stackMarker: fmt.Sprintf("%q:%q", partLabel, wd.h.label(name)), factor: factor, replica: p.replica.Load,
		progress: func() (uint64, bool) {
			count := p.transitions.Load()
			return count, count%2 == 1
		},
	})
}

// watchLog starts monitoring the log.
func (wd *watchdog) watchLog(p *logActivity) {
	wd.parts = append(wd.parts, &watchedPart{
		name: "the log", stackMarker: "logstore.(*Store).writeLoop", factor: diskFactor, replica: func() *replica { return nil },
		progress: func() (uint64, bool) {
			done := p.done.Load()
			return done, p.submitted.Load() != done
		},
	})
}

// loop runs periodic checks until the method close is called.
func (wd *watchdog) loop() {
	defer close(wd.stopped)
	ticker := tick.New(watchEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			wd.check()
			ticker.ScheduleNext()
		case <-wd.stop:
			return
		}
	}
}

func (wd *watchdog) close() {
	close(wd.stop)
	if !wd.h.opts.Manual {
		<-wd.stopped
	}
}

// checkManual runs a check if watchEvery has passed since the last one.
func (wd *watchdog) checkManual() {
	if now := wd.h.now(); now.Sub(wd.lastCheck) >= watchEvery {
		wd.lastCheck = now
		wd.check()
	}
}

// check checks all parts.
func (wd *watchdog) check() {
	diskFull := wd.noRoom.Load()
	checksMax := max(1, int(wd.h.opts.Timing.StuckAfter/watchEvery)) * wd.factor
	var firstStuck *watchedPart
	var changed []*watchedPart
	for _, p := range wd.parts {
		if p.check(checksMax, diskFull) {
			changed = append(changed, p)
		}
		if p.stuck && firstStuck == nil {
			firstStuck = p
		}
	}
	wd.publish(firstStuck)
	wd.replaceSlowAppliers(checksMax)
	// Log only after publishing, because whatever blocks the part may block logging too.
	for _, p := range changed {
		wd.logChange(p)
	}
}

// publish makes the host silent if a part is stuck, or ends the silence. firstStuck is nil if no part is stuck.
func (wd *watchdog) publish(firstStuck *watchedPart) {
	wasStuck := wd.stuck.Load() != nil
	switch {
	case firstStuck != nil && !wasStuck:
		description := firstStuck.String()
		wd.stuck.Store(&description)
		wd.h.stats.standstills.Add(1)
	case firstStuck == nil && wasStuck:
		wd.stuck.Store(nil)
		wd.healthyChecks = 0
		wd.factor = min(2*wd.factor, factorMax)
	case firstStuck == nil:
		wd.healthyChecks++
		if wd.healthyChecks >= int(resetFactorAfter/watchEvery) {
			wd.factor = 1
		}
	}
}

// String returns the name of the part and the group that it works for.
func (p *watchedPart) String() string {
	if r := p.replica(); r != nil {
		return fmt.Sprintf("%s (group %d)", p.name, r.key.Group)
	}
	return p.name
}

func (wd *watchdog) logChange(p *watchedPart) {
	if !p.stuck {
		wd.h.log.Warn("a stuck part of this node makes progress again", "what", p.name)
		return
	}
	wd.h.log.Error("a part of this node is stuck: until it makes progress, the node stays silent so that others lead its groups",
		"what", p.String(), "stack", stackOf(p.stackMarker))
}

// Stuck returns the part of the host that has made no progress for a long time, or "" if there is none. While a part is
// stuck, the caller must send no pings, so that other nodes consider this one dead. Stuck is cheap.
func (h *Host) Stuck() string {
	if description := h.watchdog.stuck.Load(); description != nil {
		return *description
	}
	return ""
}

// NoRoom tells the host whether the disk is full. If it is, writes that wait for space do not count as stuck.
func (h *Host) NoRoom(full bool) { h.watchdog.noRoom.Store(full) }

// silent reports whether the host must neither send nor accept messages.
func (h *Host) silent() bool { return h.watchdog.stuck.Load() != nil }

// partLabel is the key of the profiler label of a part's goroutine.
const partLabel = "multiraft"

// label returns the label of a part. It is unique in the process, which may have several hosts.
func (h *Host) label(name string) string { return fmt.Sprintf("node %d %s", h.opts.Self, name) }

// startPart runs a part in a goroutine with its label.
func (h *Host) startPart(name string, loop func()) {
	go pprof.Do(context.Background(), pprof.Labels(partLabel, h.label(name)), func(context.Context) { loop() })
}

// framesMax limits the number of stack frames that are logged.
const framesMax = 16

// stackOf finds the goroutine whose dump contains the given text, and returns its stack on one line,
// innermost call first.
func stackOf(text string) string {
	var dump bytes.Buffer
	if err := pprof.Lookup("goroutine").WriteTo(&dump, 1); err != nil {
		return err.Error()
	}
	for goroutine := range strings.SplitSeq(dump.String(), "\n\n") {
		if !strings.Contains(goroutine, text) {
			continue
		}
		var calls []string
		for line := range strings.Lines(goroutine) {
			// #	0x4a5b6c	path/package.function+0x12	/path/file.go:123
			fields := strings.Fields(line)
			if len(fields) != 4 || !strings.HasPrefix(fields[1], "0x") || len(calls) == framesMax {
				continue
			}
			function, _, _ := strings.Cut(path.Base(fields[2]), "+0x")
			calls = append(calls, fmt.Sprintf("%s (%s)", function, path.Base(fields[3])))
		}
		return strings.Join(calls, " < ")
	}
	return ""
}
