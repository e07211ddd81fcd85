package resp

import (
	"sync/atomic"
	"time"
)

// rate is a counter that also tracks its increase per second.
type rate struct {
	total atomic.Int64
	// second is the Unix time of the last add.
	second atomic.Int64
	// totalAtSecond is the total at the start of that second.
	totalAtSecond atomic.Int64
	// perSecond is the average rate before that second, since the previous second in which add was called.
	perSecond atomic.Int64
}

func (r *rate) add(n int64, now time.Time) {
	second := now.Unix()
	if lastSecond := r.second.Load(); second > lastSecond && r.second.CompareAndSwap(lastSecond, second) {
		total := r.total.Load()
		r.perSecond.Store((total - r.totalAtSecond.Swap(total)) / (second - lastSecond))
	}
	r.total.Add(n)
}

// current returns the rate during the last full second.
func (r *rate) current(now time.Time) int64 {
	switch now.Unix() - r.second.Load() {
	case 0:
		return r.perSecond.Load()
	case 1:
		return r.total.Load() - r.totalAtSecond.Load()
	}
	return 0
}

func (r *rate) reset() {
	r.total.Store(0)
	r.totalAtSecond.Store(0)
	r.perSecond.Store(0)
}

// traffic is what all connections have received and sent.
type traffic struct {
	commands rate
	// received and sent count bytes.
	received rate
	sent     rate
}
