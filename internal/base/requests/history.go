package requests

import (
	"context"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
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

// NewHistory returns a History that samples the function counts.
func NewHistory(counts func() Counts) *History { return &History{counts: counts, last: counts()} }

// Follow takes samples until ctx ends.
func (h *History) Follow(ctx context.Context) {
	for {
		now := time.Now()
		end := now.Truncate(sampleTime).Add(sampleTime)
		select {
		case <-time.After(end.Sub(now)):
			h.addSample(end.UnixMilli())
		case <-ctx.Done():
			return
		}
	}
}

// addSample adds a sample that ends now.
func (h *History) addSample(end int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.counts()
	sample := sampleOf(&now, &h.last)
	sample.EndMs = end
	h.last = now
	if len(h.samples) > 0 && h.samples[len(h.samples)-1].EndMs >= end {
		// The clock was set back.
		h.samples = slices.DeleteFunc(h.samples, func(s *flotillav1.Requests) bool { return s.EndMs >= end })
	}
	if len(h.samples) == samplesMax {
		h.samples = slices.Delete(h.samples, 0, 1)
	}
	h.samples = append(h.samples, sample)
}

func sampleOf(now, before *Counts) *flotillav1.Requests {
	s := new(flotillav1.Requests)
	var timed Count
	for k := range Kinds {
		n := now[k].Since(before[k])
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
			timed = timed.Plus(n)
		}
	}
	used := buckets
	for used > 0 && timed.Latencies[used-1] == 0 {
		used--
	}
	s.Latencies = slices.Clone(timed.Latencies[:used])
	return s
}

// After returns the samples that ended later than a time in unix milliseconds. They must not be changed.
func (h *History) After(ms int64) []*flotillav1.Requests {
	h.mu.Lock()
	defer h.mu.Unlock()
	i, _ := slices.BinarySearchFunc(h.samples, ms+1, func(s *flotillav1.Requests, ms int64) int { return int(s.EndMs - ms) })
	return slices.Clone(h.samples[i:])
}
