package resp

import (
	"fmt"
	"strings"
	"testing"
)

// TestKeysOfALargeDatabase checks that KEYS returns all matching keys.
func TestKeysOfALargeDatabase(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	const n, keysPerCommand = 120_000, 1_000
	for i := 0; i < n; i += keysPerCommand {
		mset := []string{"MSET"}
		for k := range keysPerCommand {
			mset = append(mset, fmt.Sprint("key:", i+k), "")
		}
		c.expect("+OK\r\n", mset...)
	}
	if keys := strings.Count(c.do("KEYS", "key:*"), "\r\nkey:"); keys != n {
		t.Errorf("KEYS returns %d keys, want %d", keys, n)
	}
	if keys := strings.Count(c.do("KEYS", "*99"), "\r\nkey:"); keys != n/100 {
		t.Errorf("KEYS with a pattern returns %d keys, want %d", keys, n/100)
	}
}
