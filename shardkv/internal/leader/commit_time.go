package leader

import "time"

const (
	// slowCommit is the time of a commit from which divisible programs are refused after a conflict. If commits are
	// faster, fences cost less than the further requests, and hold up other writers only briefly.
	slowCommit = 50 * time.Millisecond
	// A measurement counts as slower by 1/ageDivisor of its age, because replicas may have moved.
	ageDivisor = 10_000
	// samplesMin keeps the first commits from deciding alone. They may have waited for connections.
	samplesMin = 8
)

// commitTime is the shortest time that a batch has recently taken to commit. It shows the distance between the nodes. A
// typical time would also rise with the load, and dividing programs adds to that.
type commitTime struct {
	shortest time.Duration
	at       time.Time
	samples  int
}

func (c *commitTime) record(now time.Time, took time.Duration) {
	if c.samples > 0 {
		took = min(took, c.shortest+now.Sub(c.at)/ageDivisor)
	}
	c.shortest, c.at, c.samples = took, now, c.samples+1
}

func (c *commitTime) isSlow() bool { return c.samples >= samplesMin && c.shortest >= slowCommit }
