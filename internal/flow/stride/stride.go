// Package stride sizes the requests of a transfer in which each request needs the response to the one before. Such a
// transfer leaves its link idle for a round trip each time, so a distant link needs large requests. A near link gains
// nothing from them, and on a narrow one they would time out.
package stride

import "time"

const (
	// The size doubles after a request that took at least nearTime, and less than half of slowTime. It returns to its
	// minimum after one that took slowTime or more.
	nearTime = 10 * time.Millisecond
	slowTime = time.Second
)

// Stride is the size of the next request.
type Stride struct {
	bytes, bytesMin, bytesMax int
}

// New returns a Stride that begins at bytesMin.
func New(bytesMin, bytesMax int) Stride { return Stride{bytesMin, bytesMin, bytesMax} }

// Bytes returns how much the next request should ask for.
func (s *Stride) Bytes() int { return s.bytes }

// Observe takes the duration of a request, and the size of its response, which is 0 if it failed. The size halves after a
// response that is less than half full. Otherwise many idle transfers could all resume with their largest requests.
func (s *Stride) Observe(took time.Duration, bytes int) {
	switch {
	case took >= slowTime:
		s.bytes = s.bytesMin
	case bytes < s.bytes/2:
		s.bytes = max(s.bytes/2, s.bytesMin)
	case took >= nearTime && took < slowTime/2:
		s.bytes = min(2*s.bytes, s.bytesMax)
	}
}
