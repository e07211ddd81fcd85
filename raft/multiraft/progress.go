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

// Times of the progress checks.
const (
	// watchEvery is the time between two checks.
	watchEvery = 500 * time.Millisecond
	// diskFactor is by how much longer appliers and the log may make no progress than workers,
	// because they wait for the disk. slowDisk handles disks that are only slow.
	diskFactor = 3
	// factorMax is the largest factor by which the time limits grow after repeated standstills.
	// If all disks have long pauses, leaderships must not move with each pause.
	factorMax = 8
	// calmAfter is the time without a standstill after which the limits are back to normal.
	calmAfter = 10 * time.Minute
)

// pulse shows whether a goroutine is at work, and makes progress.
type pulse struct {
	beats atomic.Uint64           // odd: at work
	at    atomic.Pointer[replica] // the replica that it works for; nil: no particular one
}

func (p *pulse) busy() { p.beats.Add(1) }

func (p *pulse) idle() {
	p.at.Store(nil)
	p.beats.Add(1)
}

// logPulse counts the writes that the log store was given, and those that it has made durable.
type logPulse struct{ given, done atomic.Uint64 }

// watched is a part of the host that has to make progress.
type watched struct {
	name   string                          // for example "worker 1"
	read   func() (beat uint64, busy bool) // beat changes with each step; busy: the part is at work
	at     func() *replica                 // the replica that the part works for; nil: no particular one
	code   string                          // text that identifies the part's goroutine in a dump
	factor int                             // see diskFactor

	beat  uint64
	still int // number of consecutive checks without progress
	stuck bool
}

// check checks the part. A part that is at work and has made no progress for limit checks is stuck.
// If the disk is full, parts that wait for the disk are never stuck: the disks of all nodes may be
// full, and reads still work.
func (p *watched) check(limit int, diskFull bool) (changed bool) {
	beat, busy := p.read()
	if !busy || beat != p.beat || diskFull && p.factor == diskFactor {
		p.beat, p.still = beat, 0
	} else {
		p.still++
	}
	before := p.stuck
	p.stuck = p.still >= limit*p.factor
	return p.stuck != before
}

// progress checks that workers, appliers and the log make progress. While one of them is stuck, the
// host is silent; the package comment says why. progress counts checks, not time, so that it finds
// nothing stuck after a pause of the whole process.
type progress struct {
	h       *Host
	parts   []*watched
	stuck   atomic.Pointer[string] // the result of Host.Stuck; nil: nothing is stuck
	noRoom  atomic.Bool            // see Host.NoRoom
	stop    chan struct{}
	stopped chan struct{}

	// Only check uses these.
	looked   time.Time  // the last turn of a host without goroutines
	factor   int        // factor of the time limits
	calm     int        // number of checks since something was stuck
	relieved []*replica // those whose applier has left the pool
}

func newProgress(h *Host) *progress {
	return &progress{h: h, factor: 1, stop: make(chan struct{}), stopped: make(chan struct{})}
}

// watch adds a part with a pulse.
func (g *progress) watch(name string, p *pulse, factor int) {
	g.parts = append(g.parts, &watched{
		name: name, code: fmt.Sprintf("%q:%q", partLabel, g.h.label(name)), factor: factor, at: p.at.Load,
		read: func() (uint64, bool) {
			beats := p.beats.Load()
			return beats, beats%2 == 1
		},
	})
}

// watchLog adds the log.
func (g *progress) watchLog(p *logPulse) {
	g.parts = append(g.parts, &watched{
		name: "the log", code: "logstore.(*Store).writeLoop", factor: diskFactor, at: func() *replica { return nil },
		read: func() (uint64, bool) {
			done := p.done.Load()
			return done, p.given.Load() != done
		},
	})
}

// loop runs turns until close.
func (g *progress) loop() {
	defer close(g.stopped)
	ticker := tick.New(watchEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			g.check()
			ticker.Again()
		case <-g.stop:
			return
		}
	}
}

func (g *progress) close() {
	close(g.stop)
	if !g.h.opts.Manual {
		<-g.stopped
	}
}

// checkManual runs a turn if watchEvery has passed since the last one.
func (g *progress) checkManual() {
	if now := g.h.now(); now.Sub(g.looked) >= watchEvery {
		g.looked = now
		g.check()
	}
}

// check checks all parts.
func (g *progress) check() {
	full := g.noRoom.Load()
	limit := max(1, int(g.h.opts.Timing.StuckAfter/watchEvery)) * g.factor
	var first *watched
	var newlyStuck []*watched
	for _, p := range g.parts {
		if p.check(limit, full) {
			newlyStuck = append(newlyStuck, p)
		}
		if p.stuck && first == nil {
			first = p
		}
	}
	g.publish(first)
	g.relieveAppliers(limit)
	for _, p := range newlyStuck { // after publish, because logging may block for the same reason
		g.logChange(p)
	}
}

// publish makes the host silent if a part is stuck, or ends the silence. first is the first stuck
// part.
func (g *progress) publish(first *watched) {
	was := g.stuck.Load() != nil
	switch {
	case first != nil && !was:
		what := first.String()
		g.stuck.Store(&what)
		g.h.stats.standstills.Add(1)
	case first == nil && was:
		g.stuck.Store(nil)
		g.calm, g.factor = 0, min(2*g.factor, factorMax)
	case first == nil:
		g.calm++
		if g.calm >= int(calmAfter/watchEvery) {
			g.factor = 1
		}
	}
}

// String returns the name of the part and the group that it works for.
func (p *watched) String() string {
	if r := p.at(); r != nil {
		return fmt.Sprintf("%s (group %d)", p.name, r.key.Group)
	}
	return p.name
}

func (g *progress) logChange(p *watched) {
	if !p.stuck {
		g.h.log.Warn("a stuck part of this node makes progress again", "what", p.name)
		return
	}
	g.h.log.Error("a part of this node is stuck: until it makes progress, the node stays silent so that others lead its groups",
		"what", p.String(), "stack", stackOf(p.code))
}

// Stuck returns the part of the host that has made no progress for a long time, or "" if there is
// none. Meanwhile other nodes must consider this one dead, so the caller must send no signs of
// life. Stuck is cheap.
func (h *Host) Stuck() string {
	if what := h.progress.stuck.Load(); what != nil {
		return *what
	}
	return ""
}

// NoRoom tells the host whether the disk is full, so that writes wait for room.
func (h *Host) NoRoom(full bool) { h.progress.noRoom.Store(full) }

// silent reports whether the host must neither send nor accept messages.
func (h *Host) silent() bool { return h.progress.stuck.Load() != nil }

// partLabel is the key of the profiler label of a part's goroutine.
const partLabel = "multiraft"

// label returns the label of a part. It is unique in the process, which may have several hosts.
func (h *Host) label(name string) string { return fmt.Sprintf("node %d %s", h.opts.Self, name) }

// startPart runs a part in a goroutine with its label.
func (h *Host) startPart(name string, loop func()) {
	go pprof.Do(context.Background(), pprof.Labels(partLabel, h.label(name)), func(context.Context) { loop() })
}

// framesMax limits the stack in the log.
const framesMax = 16

// stackOf finds the goroutine whose dump contains text, and returns its stack on one line,
// innermost call first.
func stackOf(text string) string {
	var dump bytes.Buffer
	if err := pprof.Lookup("goroutine").WriteTo(&dump, 1); err != nil {
		return err.Error()
	}
	for record := range strings.SplitSeq(dump.String(), "\n\n") {
		if !strings.Contains(record, text) {
			continue
		}
		var calls []string
		for line := range strings.Lines(record) {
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
