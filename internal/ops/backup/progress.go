package backup

import "sync"

// Progress is called now and then with how many bytes are done, and about how many there will be; 0: not known yet. Several goroutines may call it
// at the same time.
type Progress func(done, expected int64)

func (p Progress) report(done, expected int64) {
	if p != nil {
		p(done, expected)
	}
}

// meter counts bytes of parts that are about equally large. So it can tell early how many bytes all parts have.
type meter struct {
	progress Progress
	parts    int

	mu       sync.Mutex // guards what follows
	guess    int64      // bytes that all parts have, about; 0: not known. It counts until a part is measured
	measured int        // parts whose size is known
	size     int64      // of these
	done     int64
}

// measure notes the size of a part.
func (m *meter) measure(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.measured++
	m.size += bytes
}

// leaveOut leaves out a part that was not measured.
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
