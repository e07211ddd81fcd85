package roundtrips

import (
	"maps"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// Meter measures the links of one node. Its zero value is ready, and it is safe for concurrent use.
type Meter struct {
	mu    sync.Mutex
	peers map[raft.NodeID]*history
	// The rate of bytes is measured from older, which newer replaces when it is half a window old.
	older, newer byteCount
}

type byteCount struct {
	at    time.Time
	bytes uint64
}

// Record records the round trip of one ping.
func (m *Meter) Record(now time.Time, peer raft.NodeID, roundTrip time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.peers == nil {
		m.peers = make(map[raft.NodeID]*history)
	}
	if m.peers[peer] == nil {
		m.peers[peer] = new(history)
	}
	m.peers[peer].record(now, uint32(min(max(roundTrip, time.Microsecond), time.Hour).Microseconds()))
}

// Report returns the present figures. totalBytes is the running total from which it computes the rate of bytes.
func (m *Meter) Report(now time.Time, totalBytes uint64) *flotillav1.Links {
	m.mu.Lock()
	defer m.mu.Unlock()
	links := &flotillav1.Links{BytesPerS: m.rateLocked(now, totalBytes)}
	for _, peer := range slices.Sorted(maps.Keys(m.peers)) {
		h := m.peers[peer]
		if base, peak, seconds := h.medians(now); seconds >= secondsMin {
			links.RoundTrips = append(links.RoundTrips, &flotillav1.RoundTrip{Peer: uint64(peer), BaseUs: base, PeakUs: peak, UsualUs: h.usual(base)})
		} else if now.Sub(h.seconds[h.latest].began) > usualPeriod {
			delete(m.peers, peer)
		}
	}
	return links
}

func (m *Meter) rateLocked(now time.Time, totalBytes uint64) uint64 {
	if now.Sub(m.newer.at) >= window/2 {
		m.older, m.newer = m.newer, byteCount{now, totalBytes}
	}
	if m.older.at.IsZero() || totalBytes < m.older.bytes {
		return 0
	}
	return uint64(float64(totalBytes-m.older.bytes) / max(1, now.Sub(m.older.at).Seconds()))
}
