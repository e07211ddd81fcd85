package traffic

import (
	"strings"
	"sync"
	"sync/atomic"
)

// zonesMax limits the zones that are counted separately. Further ones count as unknown.
const zonesMax = 32

// gRPC puts a prefix before each message, and HTTP/2 puts a header before each frame.
const (
	prefixBytes      = 5
	frameHeaderBytes = 9
	frameBytesMax    = 16 << 10
)

// Count is what a node has sent to the nodes of one zone for one purpose.
type Count struct {
	// Zone is empty for nodes that have no zone, or are not in the shard map.
	Zone, Kind string
	// SentBytes is the size of the messages after compression, with their framing.
	SentBytes uint64
	// SavedBytes is how much larger they would have been without compression.
	SavedBytes uint64
}

type counter struct{ sentBytes, savedBytes atomic.Uint64 }

func (c *counter) add(originalLength, sentLength int) {
	frames := (prefixBytes + sentLength + frameBytesMax - 1) / frameBytesMax
	c.sentBytes.Add(uint64(prefixBytes + sentLength + frames*frameHeaderBytes))
	if sentLength < originalLength {
		c.savedBytes.Add(uint64(originalLength - sentLength))
	}
}

type zoneCounters [kindCount]counter

// counters keeps the counters of a zone for the life of the process, so that no count ever falls.
type counters struct {
	unknown zoneCounters

	mu     sync.Mutex
	byZone map[string]*zoneCounters
}

func (c *counters) ofZone(zone string) *zoneCounters {
	zone = strings.ToValidUTF8(zone, "\ufffd") // The zone becomes a label.
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byZone[zone] == nil {
		if zone == "" || len(c.byZone) == zonesMax {
			return &c.unknown
		}
		c.byZone[zone] = new(zoneCounters)
	}
	return c.byZone[zone]
}

func (c *counters) list() []Count {
	counts := c.unknown.appendTo(nil, "")
	c.mu.Lock()
	defer c.mu.Unlock()
	for zone, z := range c.byZone {
		counts = z.appendTo(counts, zone)
	}
	return counts
}

func (z *zoneCounters) appendTo(counts []Count, zone string) []Count {
	for k := range kindCount {
		counts = append(counts, Count{Zone: zone, Kind: k.String(), SentBytes: z[k].sentBytes.Load(), SavedBytes: z[k].savedBytes.Load()})
	}
	return counts
}
