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

// meter tracks progress over parts of roughly equal size. It extrapolates the total from the parts measured so far.
type meter struct {
	progress Progress
	parts    int

	// mu guards the fields below.
	mu sync.Mutex
	// guess is the estimated total until the first part is measured, or 0 if there is no estimate.
	guess int64
	// measured is the number of parts whose size is known, and size is their total.
	measured int
	size     int64
	done     int64
}

// measure notes the size of a part.
func (m *meter) measure(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.measured++
	m.size += bytes
}

// leaveOut removes an unmeasured part from the total.
func (m *meter) leaveOut() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.guess -= m.guess / int64(m.parts)
	m.parts--
}

func (m *meter) add(bytes int) {
	m.mu.Lock()
	m.done += int64(bytes)
	done, expected := m.done, m.guess
	if m.measured > 0 {
		expected = int64(float64(m.size) / float64(m.measured) * float64(m.parts))
	}
	if expected > 0 {
		expected = max(done, expected)
	}
	m.mu.Unlock()
	m.progress.report(done, expected)
}

// Write counts what is read through an io.TeeReader.
func (m *meter) Write(p []byte) (int, error) {
	m.add(len(p))
	return len(p), nil
}
