package tracking

import (
	"fmt"
	"testing"
)

// cache is a client that remembers keys until they are invalidated.
type cache struct{ keys map[string]bool }

func (c *cache) Sees(int, []byte) bool    { return true }
func (c *cache) AwaitsTrackedReply() bool { return false }
func (c *cache) Closed() bool             { return false }
func (c *cache) RedirectBroken(uint64)    {}

func (c *cache) Invalidate(keys [][]byte, _ bool) {
	for _, key := range keys {
		delete(c.keys, string(key))
	}
}

// TestTrackedKeysHaveALimit checks that a full table makes room by invalidating keys.
func TestTrackedKeysHaveALimit(t *testing.T) {
	const limit = 10
	table := NewTable(limit*(trackedKeyBytes+len("k00")+readerBytes), 0 /* listBytesMax */)
	c := &cache{keys: make(map[string]bool)}
	tracker := NewTracker(c)
	table.Set(tracker, Options{Receiver: c})
	for i := range 100 {
		key := fmt.Sprintf("k%02d", i)
		c.keys[key] = true
		table.RecordRead(tracker, 0 /* db */, []byte(key))
	}
	if len(c.keys) != limit {
		t.Errorf("the client has %d keys, want %d", len(c.keys), limit)
	}
}
