package backup

import "sync"

// Progress is called periodically with the number of bytes done and the estimated total, which is 0 if unknown. It may
// be called concurrently.
type Progress func(done, expected int64)

func (p Progress) report(done, expected int64) {
	if p != nil {
		p(done, expected)
	}
}

// Meter tracks progress over parts of roughly equal size. It extrapolates the total from the parts measured so far.
type Meter struct {
	progress Progress
	parts    int

	// mu guards the fields below.
	mu sync.Mutex
	// estimatedBytes is the estimated total until the first part is measured, or 0 if there is no estimate.
	estimatedBytes int64
	// measuredParts is the number of parts whose size is known, and measuredBytes is their total.
	measuredParts int
	measuredBytes int64
	doneBytes     int64
}

// NewMeter returns a Meter for the given number of parts.
func NewMeter(progress Progress, parts int) *Meter { return &Meter{progress: progress, parts: parts} }

// AddPartSize notes the size of a part.
func (m *Meter) AddPartSize(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.measuredParts++
	m.measuredBytes += bytes
}

// skipPart removes an unmeasured part from the total.
func (m *Meter) skipPart() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.estimatedBytes -= m.estimatedBytes / int64(m.parts)
	m.parts--
}

// Add counts bytes as done, and reports the progress.
func (m *Meter) Add(bytes int) {
	m.mu.Lock()
	m.doneBytes += int64(bytes)
	done, expected := m.doneBytes, m.estimatedBytes
	if m.measuredParts > 0 {
		expected = int64(float64(m.measuredBytes) / float64(m.measuredParts) * float64(m.parts))
	}
	if expected > 0 {
		expected = max(done, expected)
	}
	m.mu.Unlock()
	m.progress.report(done, expected)
}

// Write counts what is read through an io.TeeReader.
func (m *Meter) Write(p []byte) (int, error) {
	m.Add(len(p))
	return len(p), nil
}
