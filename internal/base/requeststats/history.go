package requeststats

import (
	"context"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	// sampleTime is the interval that a sample covers. Samples are aligned to it, so that those of different nodes can
	// be added.
	sampleTime = 10 * time.Second
	samplesMax = 360
)

// History has samples of the last hour.
type History struct {
	counts func() Counts

	// mu guards the following fields.
	mu      sync.Mutex
	samples []*flotillav1.Requests
	// last holds the counts at the end of the last sample.
	last Counts
}

// NewHistory returns a History that takes its samples from the given function.
func NewHistory(counts func() Counts) *History { return &History{counts: counts, last: counts()} }

// Run takes samples until ctx ends.
func (h *History) Run(ctx context.Context) {
	for {
		now := time.Now()
		end := now.Truncate(sampleTime).Add(sampleTime)
		if tick.Sleep(ctx, end.Sub(now)) != nil {
			return
		}
		h.addSample(end.UnixMilli())
	}
}

// addSample adds a sample that ends now.
func (h *History) addSample(endMs int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	current := h.counts()
	sample := sampleOf(&current, &h.last)
	sample.EndMs = endMs
	h.last = current
	if len(h.samples) > 0 && h.samples[len(h.samples)-1].EndMs >= endMs {
		// The clock was set back.
		h.samples = slices.DeleteFunc(h.samples, func(s *flotillav1.Requests) bool { return s.EndMs >= endMs })
	}
	if len(h.samples) == samplesMax {
		h.samples = slices.Delete(h.samples, 0, 1)
	}
	h.samples = append(h.samples, sample)
}

func sampleOf(current, previous *Counts) *flotillav1.Requests {
	s := new(flotillav1.Requests)
	var nonBlocking Count
	for k := range KindCount {
		n := current[k].Since(previous[k])
		switch k {
		case Read:
			s.Reads += n.All()
		case Write:
			s.Writes += n.All()
		default:
			s.Others += n.All()
		}
		s.Errors += n.Wrong + n.Failed
		if k != Blocking {
			nonBlocking = nonBlocking.Plus(n)
		}
	}
	usedBuckets := bucketCount
	for usedBuckets > 0 && nonBlocking.Latencies[usedBuckets-1] == 0 {
		usedBuckets--
	}
	s.Latencies = slices.Clone(nonBlocking.Latencies[:usedBuckets])
	return s
}

// SamplesAfter returns the samples that ended later than a time in unix milliseconds. They must not be changed.
func (h *History) SamplesAfter(ms int64) []*flotillav1.Requests {
	h.mu.Lock()
	defer h.mu.Unlock()
	i, _ := slices.BinarySearchFunc(h.samples, ms+1, func(s *flotillav1.Requests, ms int64) int { return int(s.EndMs - ms) })
	return slices.Clone(h.samples[i:])
}
