package pace

import (
	"cmp"
	"time"
)

const (
	// stepInterval is the time between two steps of the controller.
	stepInterval = 100 * time.Millisecond
	// startRate is the rate when work or clients have just appeared, so that nothing is known yet.
	startRate = 8 * Floor

	// The processors count as scarce if wake-ups were overdue for more than 1/latePart of the time. With 10, a drain doubles
	// the p99 latency of clients. With 30, the drain loses two thirds of its speed.
	latePart = 20
	// The disk counts as overloaded if a sync takes slowSyncFactor times as long as usual, plus syncSlack. The slack
	// keeps the noise of a fast disk from counting.
	slowSyncFactor = 2
	syncSlack      = 8 * time.Millisecond
	// usualSyncWeight is the number of measurements over which the usual time of a sync is averaged.
	usualSyncWeight = 16

	// Each step without harm raises the rate by 1/risePart.
	risePart = 8
	// The rate rises to at most headroom times what is used. A rate far above that has never been tried.
	headroom = 2
)

// sample is what a node has measured since the last step.
type sample struct {
	elapsed    time.Duration
	hasClients bool
	// used is the rate at which background work has recently run, including the work that other nodes cause here.
	used Rate
	// late is the total time by which wake-ups were overdue.
	late time.Duration
	// syncTime is the mean duration of the log's syncs, or 0 if there were none.
	syncTime time.Duration
}

// regulator is a rate that falls quickly under strain, and otherwise rises slowly.
type regulator struct {
	rate Rate
	// hasCut is true if the last step has lowered the rate.
	hasCut bool
}

// adjust takes one step. Strain is the measured delay divided by the tolerated one. Above 1 it cuts the rate by a quarter,
// and above 3 by half, but never in two consecutive steps, and never below Floor.
func (r *regulator) adjust(strain float64, used Rate) {
	before := r.rate
	// A rate that is far above its use has caused no harm, and a cut of it would change nothing.
	tried := min(r.rate, max(headroom*used, r.rate/2))
	switch {
	case strain > 1 && r.hasCut:
		// Other nodes learn of a cut with the next ping, and the work that has begun takes some time to end.
	case strain > 3:
		r.rate = max(tried/2, Floor)
	case strain > 1:
		r.rate = max(tried-tried/4, Floor)
	default:
		r.rate = min(r.rate+r.rate/risePart, max(r.rate, headroom*used, startRate))
	}
	r.hasCut = r.rate < before
}

// controller sets the rate of a node's background work, such as copies and backups, so that clients do not suffer. Late
// wake-ups of goroutines cut the rate down to the processor floor, and slow syncs of the log down to the constant Floor.
// The controller reads no clock and does no I/O.
type controller struct {
	// The regulator follows both signs of strain, and ignores the processor floor. Its rate is at least Floor.
	regulator
	// processorFloor is the rate that the processors can spare; see spare.go.
	processorFloor Rate
	// disk replaces processorFloor while slow syncs hold it down. Otherwise it is zero.
	disk regulator
	// usualSync is how long a sync takes without background work, or 0 if that is unknown. Syncs are compared with it, so
	// a disk that is always slow does not count as overloaded.
	usualSync time.Duration
}

func newController() controller { return controller{rate: startRate} }

// limit returns the rate for all background work while there are clients.
func (c *controller) limit() Rate { return max(c.rate, c.floor()) }

// floor returns as much of the processor floor as the disk allows.
func (c *controller) floor() Rate {
	return min(c.processorFloor, cmp.Or(c.disk.rate, c.processorFloor))
}

// step adjusts the rate.
func (c *controller) step(s sample) {
	if !s.hasClients {
		c.rate, c.disk = startRate, regulator{}
		return
	}
	c.adjust(max(s.processorStrain(), c.diskStrain(s)), s.used)
	c.disk.rate = c.floor()
	if strain := c.diskStrain(s); strain > 1 {
		c.disk.adjust(strain, s.used)
	} else {
		c.disk.adjust(strain, c.processorFloor) // The floor returns in full, even if less is used.
	}
	if c.disk.rate >= c.processorFloor {
		c.disk = regulator{}
	}
	// Syncs that are slow even at Floor have another cause, so they become the usual ones.
	if s.syncTime > 0 && (c.usualSync == 0 || s.syncTime < c.usualSync || c.limit() == Floor) {
		c.learnSync(s.syncTime)
	}
}

// processorStrain returns the lateness as a multiple of what is tolerated.
func (s sample) processorStrain() float64 {
	return float64(s.late*latePart) / float64(max(s.elapsed, 1))
}

// diskStrain returns the time of syncs as a multiple of what is tolerated.
func (c *controller) diskStrain(s sample) float64 {
	if c.usualSync == 0 {
		return 0
	}
	return float64(s.syncTime) / float64(slowSyncFactor*c.usualSync+syncSlack)
}

// learnSync takes the duration of a sync that background work has not delayed.
func (c *controller) learnSync(took time.Duration) {
	if c.usualSync == 0 {
		c.usualSync = took
	}
	c.usualSync += (took - c.usualSync) / usualSyncWeight
}
