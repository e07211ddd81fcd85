package bench

import (
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Result holds the measurements of a run. Other programs read it as JSON.
type Result struct {
	// Ops is the number of successful requests.
	Ops    int64 `json:"ops"`
	Failed int64 `json:"failed"`
	// Seconds is the time from the first request to the last response.
	Seconds float64 `json:"seconds"`
	OpsPerS float64 `json:"ops_per_s"`
	// The latencies are -1 if no request succeeded.
	P50us int64 `json:"p50_us"`
	P99us int64 `json:"p99_us"`
	MaxUs int64 `json:"max_us"`
}

// The histograms record microseconds up to latencyMax, with three significant digits. Each takes about 140 KiB, so
// the clients share at most partsMax of them.
const (
	latencyMax        = time.Minute
	significantDigits = 3
	partsMax          = 16
)

// Meter collects the latencies of a run while it is in progress.
type Meter struct{ parts []*meterPart }

// NewMeter returns a meter for this many clients.
func NewMeter(clients int) *Meter {
	m := new(Meter)
	for range min(clients, partsMax) {
		m.parts = append(m.parts, &meterPart{total: newHistogram(), recent: newHistogram()})
	}
	return m
}

func newHistogram() *hdrhistogram.Histogram {
	return hdrhistogram.New(1, latencyMax.Microseconds(), significantDigits)
}

func (m *Meter) part(client int) *meterPart { return m.parts[client%len(m.parts)] }

// meterPart collects the latencies of some of the clients.
type meterPart struct {
	// mu guards the fields below.
	mu    sync.Mutex
	total *hdrhistogram.Histogram
	// recent and recentFailed cover the time since the last call of Recent.
	recent       *hdrhistogram.Histogram
	recentFailed int64
	failed       int64
	// err is the most recent error.
	err error
}

func (p *meterPart) record(took time.Duration, err error) {
	us := min(max(took.Microseconds(), 1), latencyMax.Microseconds())
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.failed++
		p.recentFailed++
		p.err = err
		return
	}
	// The value is within the histograms' range, so these calls cannot fail.
	_ = p.total.RecordValue(us)
	_ = p.recent.RecordValue(us)
}

// Recent returns the result since the previous call. seconds is the time that has passed since then.
func (m *Meter) Recent(seconds float64) Result {
	sum, failed := newHistogram(), int64(0)
	for _, p := range m.parts {
		p.mu.Lock()
		sum.Merge(p.recent)
		p.recent.Reset()
		failed += p.recentFailed
		p.recentFailed = 0
		p.mu.Unlock()
	}
	return resultOf(sum, failed, seconds)
}

func (m *Meter) result(took time.Duration) Result {
	sum, failed := newHistogram(), int64(0)
	for _, p := range m.parts {
		p.mu.Lock()
		sum.Merge(p.total)
		failed += p.failed
		p.mu.Unlock()
	}
	return resultOf(sum, failed, took.Seconds())
}

func (m *Meter) lastError() error {
	for _, p := range m.parts {
		p.mu.Lock()
		err := p.err
		p.mu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}

func resultOf(h *hdrhistogram.Histogram, failed int64, seconds float64) Result {
	r := Result{Ops: h.TotalCount(), Failed: failed, Seconds: seconds, P50us: -1, P99us: -1, MaxUs: -1}
	if seconds > 0 {
		r.OpsPerS = float64(r.Ops) / seconds
	}
	if r.Ops > 0 {
		r.P50us, r.P99us, r.MaxUs = h.ValueAtQuantile(50), h.ValueAtQuantile(99), h.Max()
	}
	return r
}
