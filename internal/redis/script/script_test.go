package script

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestCache(t *testing.T) {
	sample, fault := Compile("return 1")
	if fault != "" {
		t.Fatal(fault)
	}
	source := func(i int) []byte { return fmt.Appendf(nil, "return %d", i) }
	c := NewCache(4 * sample.cacheBytes())
	c.Load(source(9), nil)
	if c.Find(SHA1(source(9))) == nil {
		t.Fatal("a loaded script is not in the cache")
	}
	for i := range 5 {
		if _, fault := c.Get(source(i), nil); fault != "" {
			t.Fatal(fault)
		}
		// Keep using script 0, so that it is not evicted.
		c.Find(SHA1(source(0)))
	}
	// The cache has room for four scripts. It must keep the loaded one, and the three that were used last.
	for i, want := range map[int]bool{0: true, 1: false, 2: false, 3: true, 4: true, 9: true} {
		if got := c.Find(strings.ToUpper(SHA1(source(i)))) != nil; got != want {
			t.Errorf("script %d is cached: %v, want %v", i, got, want)
		}
	}
	for i := range 4 {
		// Scripts 0 and 3 were already added by Get. Load must protect them from eviction too.
		c.Load(source(i), nil)
	}
	if c.Find(SHA1(source(9))) != nil || c.Find(SHA1(source(0))) == nil || c.Find(SHA1(source(4))) != nil {
		t.Error("the most recently loaded scripts were not kept")
	}
	if _, fault := c.Get([]byte("return }"), nil); !strings.HasPrefix(fault, "ERR Error compiling script") || c.Find(SHA1([]byte("return }"))) != nil {
		t.Errorf("a script that does not compile: got %q, want a compile error and no entry in the cache", fault)
	}
	c.Flush()
	if c.Find(SHA1(source(0))) != nil || c.bytes != 0 {
		t.Error("the cache is not empty after Flush")
	}
}

// A script must not be able to leave any state behind that another script can
// see.
func TestScriptsLeaveNoTrace(t *testing.T) {
	db := newDatabase()
	const describeGlobals = `
		local seen = {}
		for name, value in pairs(_G) do
			seen[#seen + 1] = name
			if type(value) == 'table' and name ~= '_G' and name ~= 'ARGV' then
				for k, v in pairs(value) do seen[#seen + 1] = name .. '.' .. tostring(k) .. type(v) end
			end
		end
		table.sort(seen)
		return table.concat(seen, ' ') .. cjson.encode(1/3) .. tostring(getmetatable('').__add ~= nil) .. #ARGV`
	want := db.eval(Options{}, describeGlobals, nil, nil)
	for _, s := range lines(`
		pcall(function() x = 1 end) pcall(rawset, _G, 'x', 1) pcall(rawset, string, 'x', 1) return 1
		pcall(table.insert, table, 1) pcall(table.remove, math) pcall(table.sort, redis) return 1
		pcall(setmetatable, _G, {}) pcall(setmetatable, string, {}) pcall(function() getmetatable('').__index = nil end) return 1
		pcall(rawset, getmetatable(_G), '__index', function() return 1 end) pcall(rawset, getmetatable(''), 'x', 1) return 1
		cjson.encode_number_precision(3) redis.setresp(3) math.randomseed(1) return 1
		ARGV[1] = 'x' KEYS.x = 1 return 1
		pcall(function() setmetatable({}, {__newindex = _G}).x = 1 end) return 1
		pcall(function() KEYS = 5 end) return 1
		local f = string.gmatch('abc', '.') f() return 1`) {
		if r := db.eval(Options{}, s, nil, nil); r.N != 1 {
			t.Errorf("%s: the reply is %q, want 1", s, r.Text)
		}
		if got := db.eval(Options{}, describeGlobals, nil, nil); got.Text != want.Text {
			t.Errorf("after %s\n got %s\nwant %s", s, got.Text, want.Text)
		}
	}
}

func TestAScriptLeavesNoGoroutine(t *testing.T) {
	// The bubble fails if a goroutine remains.
	bubble.Test(t, func(t *testing.T) {
		const suspend = "for i = 1, 3 do coroutine.wrap(function() coroutine.yield() redis.call('set', 'k', 'v') end)() end "
		db := newDatabase()
		for _, end := range []string{"return 1", "error()", "return ('x'):rep(1e9)"} {
			db.eval(Options{}, suspend+end, nil, nil)
		}
		if len(db.stored) > 0 {
			t.Error("a suspended coroutine has run on")
		}
	})
}

func TestScriptsRunConcurrently(t *testing.T) {
	c := NewCache(1 << 20)
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			db := newDatabase()
			for n := range 200 {
				s, _ := c.Get([]byte("local t = {} for i = 1, ARGV[1] do t[i] = i end return #t"), nil)
				r := db.run(func(env *commands.Env) (reply.Reply, bool) {
					return s.Run(env, nil, bytesOf([]string{fmt.Sprint(i*1000 + n)}), Options{})
				})
				if r.N != int64(i*1000+n) {
					t.Errorf("got %d %q, want %d", r.N, r.Text, i*1000+n)
				}
			}
		})
	}
	wg.Wait()
}
