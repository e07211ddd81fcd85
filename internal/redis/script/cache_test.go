package script

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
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
			if _, fault := c.Get(fmt.Appendf(nil, "%sreturn %d", body, i), nil); fault != "" {
				t.Fatal(fault)
			}
		}
		if usedBytes := liveHeap() - before; usedBytes > size*3/2 {
			t.Errorf("%d scripts of the kind %q take %d bytes in a cache of %d", len(c.scripts), name, usedBytes, size)
		}
		runtime.KeepAlive(c)
	}
}

// longSources returns sources of about the given length, in the shapes that cost the compiler most.
func longSources(bytes int) map[string]string {
	repeat := func(text string) string { return strings.Repeat(text, bytes/len(text)) }
	numbered := func(format string) string {
		return times(bytes/(len(format)+4), "", func(i int) string { return fmt.Sprintf(format, i) })
	}
	return map[string]string{
		"literals":    "return {" + numbered("%d,") + "}",
		"strings":     "return {" + numbered("'%d',") + "}",
		"globals":     numbered("a%d=1 "),
		"assignments": repeat("a=a "),
		"calls":       repeat("a''"),
		"tables":      repeat("a{}"),
		"sums":        repeat("a=a" + strings.Repeat("+a", 1000) + " "),
		"fields":      repeat("a=a" + strings.Repeat(".a", 1000) + " "),
		"functions":   repeat("a=function()end "),
		"scopes":      repeat("do local a,b,c end "),
		"names":       strings.Repeat("local "+times(190, ",", func(i int) string { return fmt.Sprint("v", i) })+" f=function()", 50) + repeat("a=a ") + strings.Repeat("end ", 50),
		"aliases":     "local k0=KEYS[1] " + times(bytes/16, "", func(i int) string { return fmt.Sprintf("k%d=k%d ", i+1, i) }) + fmt.Sprintf("redis.call('get',k%d)", bytes/16),
		"comment":     "--[[" + repeat("]=") + "]]",
	}
}

func TestCompilingIsLinear(t *testing.T) {
	const bytes, factor = 10_000, 30
	short, long := longSources(bytes), longSources(factor*bytes)
	for name := range short {
		measure := func(source string, count int) time.Duration {
			return cputime.Measure(func() {
				for range count {
					if _, fault := Compile(source); fault != "" {
						t.Fatalf("%s: %s", name, fault)
					}
				}
			})
		}
		if manyShort, oneLong := measure(short[name], factor), measure(long[name], 1); oneLong > 8*manyShort+20*time.Millisecond {
			t.Errorf("%s: a long source takes %v, and as many bytes in short ones %v", name, oneLong, manyShort)
		}
	}
}

func TestCompilingReservesItsMemory(t *testing.T) {
	for name, source := range longSources(100_000) {
		reserved := 0
		c := NewCache(CacheBytes)
		_, fault := c.Get([]byte(source), func(bytes int) string { reserved = bytes; return "refused" })
		if scripts, _ := CacheSize(c); fault != "refused" || scripts > 0 {
			t.Errorf("%s: without memory, the fault is %q, and %d scripts are cached", name, fault, scripts)
		}
		before := liveHeap()
		proto, chunk, _ := compile(source, name)
		if used := liveHeap() - before; used > reserved {
			t.Errorf("%s: the tree and the code take %d bytes, but only %d are reserved", name, used, reserved)
		}
		runtime.KeepAlive([]any{proto, chunk})
	}
}

func TestADeepSourceIsRefusedEarly(t *testing.T) {
	for _, part := range []string{"(", "{", "- ", "a..", "a+", "a(", "a.", "function() return "} {
		source := "return " + strings.Repeat(part, 1_000_000/len(part))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, fault := Compile(source)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; !strings.Contains(fault, "too many syntax levels") || allocated > 1<<20 {
			t.Errorf("%q: got %.100q after allocating %d bytes", part, fault, allocated)
		}
	}
}

func BenchmarkCompile(b *testing.B) {
	for name, source := range longSources(1_000_000) {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(source)))
			for b.Loop() {
				Compile(source)
			}
		})
	}
}
