package script

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

func liveHeap() int {
	runtime.GC()
	// The second collection empties the sync.Pools.
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestTheCacheKeepsToItsSize(t *testing.T) {
	const size = 2 << 20
	for name, body := range map[string]string{
		"tiny":      "",
		"functions": strings.Repeat("f=function()end ", 50),
		"calls":     strings.Repeat("redis.call('GET',KEYS[1]) ", 50),
		"text":      "local s='" + strings.Repeat("x", 5000) + "' ",
	} {
		before := liveHeap()
		c := NewCache(size)
		// Add scripts until the cache evicts one.
		for i := 0; len(c.scripts) == i; i++ {
			if _, fault := c.Get(fmt.Appendf(nil, "%sreturn %d", body, i)); fault != "" {
				t.Fatal(fault)
			}
		}
		if usedBytes := liveHeap() - before; usedBytes > size*3/2 {
			t.Errorf("%d scripts of the kind %q take %d bytes in a cache of %d", len(c.scripts), name, usedBytes, size)
		}
		runtime.KeepAlive(c)
	}
}
