package console

import (
	"math"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

const (
	sampleMs  = 10_000
	historyMs = 3_600_000
	// lateMs is how much later than other nodes a node may report its sample of the same interval.
	lateMs = 3 * sampleMs

	// firstBucketUs is the upper bound of the first latency bucket. See Requests in cluster.proto.
	firstBucketUs = 50
)

// historyFrom returns the time from which to request samples. It overlaps the known samples, because the latest ones
// may be incomplete.
func historyFrom(history map[int64]Sample) int64 {
	last := int64(0)
	for endMs := range history {
		last = max(last, endMs)
	}
	return max(1, last-lateMs)
}

// historyOf returns the last hour of request rates and latencies for the web page. It sums the recent samples of all nodes
// by interval, and merges them into the previous history.
func historyOf(recent []*flotillav1.Requests, before map[int64]Sample, now time.Time) map[int64]Sample {
	oldest := now.UnixMilli() - historyMs
	sums := make(map[int64]*flotillav1.Requests)
	for _, r := range recent {
		endMs := (r.EndMs + sampleMs/2) / sampleMs * sampleMs
		if sums[endMs] == nil {
			sums[endMs] = new(flotillav1.Requests)
		}
		addRequests(sums[endMs], r)
	}
	history := make(map[int64]Sample)
	for endMs, s := range before {
		if endMs > oldest {
			history[endMs] = s
		}
	}
	for endMs, r := range sums {
		// A node that has stopped no longer reports its share, so never replace a sample with a smaller one.
		if s := sampleOf(r); endMs > oldest && s.total() >= history[endMs].total() {
			history[endMs] = s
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
	perSecond := func(n uint64) float64 { return float64(n) / (sampleMs / 1000) }
	return Sample{Reads: perSecond(r.Reads), Writes: perSecond(r.Writes), Others: perSecond(r.Others), Errors: perSecond(r.Errors),
		Median: quantile(r.Latencies, 0.5), P99: quantile(r.Latencies, 0.99)}
}

func (s Sample) total() float64 { return s.Reads + s.Writes + s.Others }

// quantile estimates a quantile in microseconds from a histogram whose bucket bounds double.
func quantile(counts []uint64, q float64) int64 {
	total := uint64(0)
	for _, n := range counts {
		total += n
	}
	rank, countBelow := q*float64(total), 0.0
	for i, n := range counts {
		if n > 0 && countBelow+float64(n) >= rank {
			from, to := firstBucketUs*math.Pow(2, float64(i-1)), firstBucketUs*math.Pow(2, float64(i))
			if i == 0 {
				from = 0
			}
			return int64(from + (to-from)*(rank-countBelow)/float64(n))
		}
		countBelow += float64(n)
	}
	return 0
}
