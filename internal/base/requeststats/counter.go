package requeststats

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// Kind is the category of a request.
type Kind uint8

// The kinds of requests.
const (
	Read Kind = iota
	Write
	Script
	Transaction
	// Blocking requests may wait for a key, as BLPOP does. The wait does not count as latency.
	Blocking
	PubSub
	// Other covers invalid requests and those about the connection or the server.
	Other
	// KindCount is the number of kinds.
	KindCount
)

func (k Kind) String() string {
	return [KindCount]string{"read", "write", "script", "transaction", "blocking", "pubsub", "other"}[k]
}

// Latencies use the same buckets as the node's other histograms. The first upper bound is firstBucketBound, each
// further bound doubles, and the last bucket is unbounded.
const (
	firstBucketBound = 50 * time.Microsecond
	bucketCount      = 20
)

func bucketOf(latency time.Duration) int {
	return min(bits.Len64(uint64((max(latency, 1)-1)/firstBucketBound)), bucketCount-1)
}

// Counter counts requests by their latency and outcome. Its methods may be called concurrently.
type Counter struct {
	latencies       [bucketCount]atomic.Uint64
	nanos           atomic.Uint64
	invalid, failed atomic.Uint64
}

// Add counts n requests with the same latency. The last two arguments say how many of them were invalid, and how many
// the cluster could not carry out.
func (c *Counter) Add(latency time.Duration, n, invalid, failed int) {
	c.latencies[bucketOf(latency)].Add(uint64(n))
	c.nanos.Add(uint64(max(latency, 0)) * uint64(n))
	if invalid > 0 {
		c.invalid.Add(uint64(invalid))
	}
	if failed > 0 {
		c.failed.Add(uint64(failed))
	}
}

// Count returns the current values.
func (c *Counter) Count() Count {
	n := Count{Time: time.Duration(c.nanos.Load()), Wrong: c.invalid.Load(), Failed: c.failed.Load()}
	for i := range c.latencies {
		n.Latencies[i] = c.latencies[i].Load()
	}
	return n
}

// Count has the values of a Counter.
type Count struct {
	Latencies [bucketCount]uint64
	// Time is the sum of all latencies.
	Time time.Duration
	// Wrong counts the requests that were rejected as invalid.
	Wrong uint64
	// Failed counts the requests that the cluster could not carry out.
	Failed uint64
}

// All is the number of requests.
func (c *Count) All() (total uint64) {
	for _, n := range c.Latencies {
		total += n
	}
	return total
}

// Above estimates how many requests took longer than limit. It interpolates within a bucket, as Prometheus does.
func (c *Count) Above(limit time.Duration) uint64 {
	i := bucketOf(limit)
	upper := firstBucketBound << i
	above := uint64(float64(c.Latencies[i]) * min(1, max(0, float64(upper-limit)/float64(upper/2))))
	for _, n := range c.Latencies[i+1:] {
		above += n
	}
	return above
}

// Plus returns the sum of two counts.
func (c Count) Plus(other Count) Count {
	for i, n := range other.Latencies {
		c.Latencies[i] += n
	}
	return Count{c.Latencies, c.Time + other.Time, c.Wrong + other.Wrong, c.Failed + other.Failed}
}

// Since returns what was counted after an earlier count was taken.
func (c Count) Since(earlier Count) Count {
	for i, n := range earlier.Latencies {
		c.Latencies[i] -= n
	}
	return Count{c.Latencies, c.Time - earlier.Time, c.Wrong - earlier.Wrong, c.Failed - earlier.Failed}
}

// Counts has a count for each kind.
type Counts [KindCount]Count

// Plus returns the sum of c and other for each kind.
func (c Counts) Plus(other Counts) Counts {
	for k := range c {
		c[k] = c[k].Plus(other[k])
	}
	return c
}
