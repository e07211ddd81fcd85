package requests

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// Kind is what a request is for.
type Kind uint8

// The kinds of requests.
const (
	Read Kind = iota
	Write
	Script
	Transaction
	Blocking // may wait for a key, as BLPOP does. The wait does not count as latency
	PubSub
	Other // about the connection or the server, or not understood
	Kinds // how many there are
)

func (k Kind) String() string {
	return [Kinds]string{"read", "write", "script", "transaction", "blocking", "pubsub", "other"}[k]
}

// Latencies are counted in the buckets of the node's other histograms. The first has those up to shortest, each following one those up to twice as long
// as the one before, and the last has the rest.
const (
	shortest = 50 * time.Microsecond
	buckets  = 20
)

func bucketOf(latency time.Duration) int {
	return min(bits.Len64(uint64((max(latency, 1)-1)/shortest)), buckets-1)
}

// Counter counts requests of one sort. Its methods may be called concurrently.
type Counter struct {
	latencies     [buckets]atomic.Uint64
	nanos         atomic.Uint64
	wrong, failed atomic.Uint64
}

// Add counts n requests that took equally long. Of these, wrong were refused because of what they asked, and failed
// because the cluster could not carry them out.
func (c *Counter) Add(latency time.Duration, n, wrong, failed int) {
	c.latencies[bucketOf(latency)].Add(uint64(n))
	c.nanos.Add(uint64(max(latency, 0)) * uint64(n))
	if wrong > 0 {
		c.wrong.Add(uint64(wrong))
	}
	if failed > 0 {
		c.failed.Add(uint64(failed))
	}
}

// Count returns the present values.
func (c *Counter) Count() Count {
	n := Count{Time: time.Duration(c.nanos.Load()), Wrong: c.wrong.Load(), Failed: c.failed.Load()}
	for i := range c.latencies {
		n.Latencies[i] = c.latencies[i].Load()
	}
	return n
}

// Count has the values of a Counter.
type Count struct {
	Latencies [buckets]uint64
	Time      time.Duration // of all requests together
	Wrong     uint64        // requests that were refused because of what they asked
	Failed    uint64        // requests that the cluster could not carry out
}

// All is the number of requests.
func (c *Count) All() (all uint64) {
	for _, n := range c.Latencies {
		all += n
	}
	return all
}

// Plus returns the sum of two counts.
func (c Count) Plus(other Count) Count {
	for i, n := range other.Latencies {
		c.Latencies[i] += n
	}
	return Count{c.Latencies, c.Time + other.Time, c.Wrong + other.Wrong, c.Failed + other.Failed}
}

// Since returns what was counted after before.
func (c Count) Since(before Count) Count {
	for i, n := range before.Latencies {
		c.Latencies[i] -= n
	}
	return Count{c.Latencies, c.Time - before.Time, c.Wrong - before.Wrong, c.Failed - before.Failed}
}

// Counts has a count for each kind.
type Counts [Kinds]Count

// Plus returns the sum of two.
func (c Counts) Plus(other Counts) Counts {
	for k := range c {
		c[k] = c[k].Plus(other[k])
	}
	return c
}
