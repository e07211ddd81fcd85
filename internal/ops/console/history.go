package console

import (
	"math"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

const (
	sampleMs  = 10_000
	historyMs = 3_600_000
	// lateMs is how much later than others a node may have its sample of the same ten seconds.
	lateMs = 3 * sampleMs

	latencyFirst = 50 // microseconds; see Requests in cluster.proto
)

// historyFrom returns from when on samples of the nodes are needed: the latest ones may not have been complete.
func historyFrom(before map[int64]Sample) int64 {
	last := int64(0)
	for at := range before {
		last = max(last, at)
	}
	return max(1, last-lateMs)
}

// historyOf adds up the samples of all nodes for the same ten seconds.
func historyOf(recent []*flotillav1.Requests, before map[int64]Sample, now time.Time) map[int64]Sample {
	oldest := now.UnixMilli() - historyMs
	sums := make(map[int64]*flotillav1.Requests)
	for _, r := range recent {
		at := (r.EndMs + sampleMs/2) / sampleMs * sampleMs
		if sums[at] == nil {
			sums[at] = new(flotillav1.Requests)
		}
		addRequests(sums[at], r)
	}
	history := make(map[int64]Sample)
	for at, s := range before {
		if at > oldest {
			history[at] = s
		}
	}
	for at, r := range sums {
		// A node that has ended since cannot repeat its part, so a sample never becomes smaller.
		if s := sampleOf(r); at > oldest && s.total() >= history[at].total() {
			history[at] = s
		}
	}
	return history
}

func addRequests(sum, r *flotillav1.Requests) {
	sum.Reads += r.Reads
	sum.Writes += r.Writes
	sum.Others += r.Others
	sum.Errors += r.Errors
	for i, n := range r.Latencies {
		if i == len(sum.Latencies) {
			sum.Latencies = append(sum.Latencies, 0)
		}
		sum.Latencies[i] += n
	}
}

func sampleOf(r *flotillav1.Requests) Sample {
	aSecond := func(n uint64) float64 { return float64(n) / (sampleMs / 1000) }
	return Sample{Reads: aSecond(r.Reads), Writes: aSecond(r.Writes), Others: aSecond(r.Others), Errors: aSecond(r.Errors),
		Median: quantile(r.Latencies, 0.5), P99: quantile(r.Latencies, 0.99)}
}

func (s Sample) total() float64 { return s.Reads + s.Writes + s.Others }

// quantile estimates a quantile in microseconds from counts whose limits double.
func quantile(counts []uint64, q float64) int64 {
	total := uint64(0)
	for _, n := range counts {
		total += n
	}
	rank, below := q*float64(total), 0.0
	for i, n := range counts {
		if n > 0 && below+float64(n) >= rank {
			from, to := latencyFirst*math.Pow(2, float64(i-1)), latencyFirst*math.Pow(2, float64(i))
			if i == 0 {
				from = 0
			}
			return int64(from + (to-from)*(rank-below)/float64(n))
		}
		below += float64(n)
	}
	return 0
}
