package headroom

import "time"

const (
	// BasePercent is the GOGC of a server whose heap is large or idle. Most of the heap holds tables and blocks without
	// pointers, which the collector does not scan. At half of Go's default, such a server uses a third less memory and is
	// just as fast.
	BasePercent = 50
	// percentMax limits how far the heap overshoots if its live part jumps between two observations.
	percentMax = 1000
	// percentStep is the unit of the percentage. Each change stops the world, so small changes are not worth it.
	percentStep = 25

	// minimumHeapMax is the largest minimum of the heap. Beyond it, collections are too rare to matter, and new objects
	// miss the processor's caches more often.
	minimumHeapMax = 128 << 20
	// limitDivisor is the part of the runtime's memory limit that the minimum may take.
	limitDivisor = 3

	// A process is busy while it allocates busyBytes within each busyWindow. That takes a few hundred requests a
	// second, and is about five times what an idle node allocates.
	busyBytes  = 16 << 20
	busyWindow = 10 * time.Second
)

// observation is the state of the runtime at one moment.
type observation struct {
	now time.Time
	// liveBytes is what the last collection has kept. rootBytes is the size of the stacks and global variables that it
	// has scanned.
	liveBytes, rootBytes int64
	// allocatedBytes counts all allocations since the process has started.
	allocatedBytes int64
	// limitBytes is the memory that the runtime should stay within.
	limitBytes int64
}

// policy decides on the percentage.
type policy struct {
	percent int
	isBusy  bool
	// windowStart is when the present window began, and allocatedBefore is what had been allocated by then.
	windowStart     time.Time
	allocatedBefore int64
}

// step returns the policy after an observation. shouldRelease is true if the heap was allowed to grow, and the process
// has now become idle.
func (p policy) step(o observation) (next policy, shouldRelease bool) {
	next = p
	hasAllocatedMuch := o.allocatedBytes-p.allocatedBefore >= busyBytes
	if hasAllocatedMuch || o.now.Sub(p.windowStart) >= busyWindow {
		next = policy{isBusy: hasAllocatedMuch, windowStart: o.now, allocatedBefore: o.allocatedBytes}
	}
	if next.isBusy {
		next.percent = busyPercent(o)
		return next, false
	}
	next.percent = BasePercent
	return next, p.percent > BasePercent
}

// busyPercent returns the highest percentage with which the heap does not exceed its minimum, or else BasePercent. The
// runtime lets the heap grow by that percentage of the live bytes and the roots.
func busyPercent(o observation) int {
	spareBytes := min(minimumHeapMax, o.limitBytes/limitDivisor) - o.liveBytes - o.rootBytes
	percent := 100 * spareBytes / max(o.liveBytes+o.rootBytes, 1)
	return int(min(max(percent/percentStep*percentStep, BasePercent), percentMax))
}
