package script

import (
	"bytes"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// runawayScripts exceed the limits on time or memory. Each must end quickly with an error, and use little memory.
var runawayScripts = lines(`
	while true do end
	while true do pcall(function() while true do end end) end
	repeat local ok = pcall(error) until false
	local function f() return f() end f()
	local function f() return pcall(f) end while true do f() end
	local s = 'x' while true do s = s .. s end
	local s = 'x' while true do pcall(function() s = s .. s end) end
	local t = {} local s = ('x'):rep(1000000) for i = 1, 1e9 do t[i] = s .. i end
	local t = {} for i = 1, 1e9 do t[i] = {} end
	local t = {} for i = 1, 1e9 do t[i] = {a = i} end
	local t = {} for i = 1, 1e9 do t['k' .. i] = i end
	local t = {} for i = 1, 1e9 do t[i] = function() return i end end
	local t = {} for i = 1, 1e9 do t[i] = {} t[i][1000000] = 1 end
	local t = {} for i = 1, 1e9 do t = {t} end
	local t = {} for i = 1, 1e9 do t[#t+1] = i end
	local t = {} for i = 1, 1e9 do table.insert(t, i) end
	local t = {} for i = 1, 1e9 do table.insert(t, 1, i) end
	local t = {} for i = 1, 1e9 do rawset(t, i, i) end
	local t = {} for i = 1, 1e9 do t[i] = coroutine.create(function() end) end
	local t = {} for i = 1, 1e9 do t[i] = coroutine.wrap(function() coroutine.yield() end) t[i]() end
	local function f() return coroutine.wrap(f)() end f()
	return ('x'):rep(1e9)
	return ('x'):rep(1e18)
	return ('xxxxxxxx'):rep(2^61)
	local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1e7) end
	return ('x'):rep(1e7):find(('.-'):rep(100) .. 'y')
	return ('x'):rep(1e6):find('.-.-.-.-y')
	return ('x'):rep(1e7):gsub('x', ('y'):rep(1000))
	return ('x'):rep(1e7):gsub('', ('y'):rep(1000))
	return ('x'):rep(1e5):gsub('x', function() return ('y'):rep(1e6) end)
	return ('a'):rep(30):match(('a?'):rep(100) .. ('a'):rep(30))
	return ('('):rep(1e5):find(('%b()'):rep(1000))
	return string.format(('%99d'):rep(1e6), unpack({}, 1, 7000))
	local s = ('x'):rep(1e7) return string.format('%s%s%s%s', s, s, s, s)
	local t = {} for i = 1, 10000 do t[i] = ('x'):rep(1e4) end return table.concat(t)
	return table.concat({'a'}, 'x', 1, 1e18)
	local t = {} t[1] = t return cjson.encode(t)
	local t = {} for i = 1, 50 do t = {t, t} end return cjson.encode(t)
	local t = {} for i = 1, 50 do t = {t, t, t, t, t, t, t, t} end return cmsgpack.pack(t, t, t)
	local t = {'x'} for i = 1, 50 do t = {t, t} end return t
	local t = {} t[1] = t return t
	return cjson.decode(('['):rep(1e7))
	cjson.decode_max_depth(2^31 - 1) return cjson.decode(('['):rep(1e7))
	cjson.encode_max_depth(2^31 - 1) local t = {} t[1] = t return cjson.encode(t)
	return cjson.decode('[' .. ('[],'):rep(3e6) .. '1]')
	return cmsgpack.unpack(('\145'):rep(1e7))
	return cmsgpack.unpack('\221\255\255\255\255' .. ('\192'):rep(1e7))
	return cmsgpack.unpack(('\1'):rep(1e7))
	return struct.pack(('i32'):rep(1e6), 1)
	return struct.unpack(('b'):rep(1e5), ('x'):rep(1e5))
	return struct.pack('c2147483647', 'x')
	return struct.unpack('c2147483647', 'x')
	return struct.unpack('i4 c0', '\255\255\255\255xxx')
	return unpack({}, -2^62, 2^62)
	local t = {} for i = 1, 1e6 do t[i] = i end return unpack(t)
	local t = {} for i = 1, 1e5 do t[i] = i end table.sort(t, function() return true end)
	local t = {} for i = 1, 1e5 do t[i] = i end table.sort(t, function() while true do end end)
	local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k] end return t.x
	local t = setmetatable({}, {}) getmetatable(t).__index = t return t.x
	local t = setmetatable({}, {__tostring = function(t) return tostring(t) end}) return tostring(t)
	local t = setmetatable({}, {__eq = function(a, b) return a == b end}) return t == setmetatable({}, getmetatable(t))
	return loadstring(('('):rep(3e4) .. '1' .. (')'):rep(3e4))()
	return loadstring('return ' .. ('{'):rep(3e4) .. ('}'):rep(3e4))()
	return loadstring('return ' .. ('- '):rep(3e4) .. '1')()
	return loadstring('return ' .. ('not '):rep(1e4) .. '1')()
	return loadstring('return 1' .. ('+x'):rep(3e4))()
	return loadstring('return 1' .. ('..x'):rep(2e4))()
	return loadstring(('if x then '):rep(4e3) .. ('end '):rep(4e3))()
	return loadstring(('do '):rep(9e3) .. ('end '):rep(9e3))()
	return loadstring('return ' .. ('function() return '):rep(2e3) .. '1' .. (' end'):rep(2e3))()
	while true do loadstring(('x = 1 '):rep(1e4)) end
	return load(function() return ('x'):rep(1e6) end)
	xpcall(function() while true do end end, function() while true do end end)
	local function f() assert(xpcall(error, f)) end f()
	local t = {} for i = 1, 200 do t[i] = ('x'):rep(1e5) end return string.char(unpack(t))
	for i = 1, 1e9 do redis.sha1hex(('x'):rep(1e6)) end
	for i = 1, 1e9 do redis.pcall('get', 'x') end
	local s = ('x'):rep(1e7) while true do redis.pcall('hset', 'h', s, s) end
	local s = ('x'):rep(1e7) local r = s .. 'a' local q = s .. 'b' while true do local x = r == q end
	local t = {} for i = 1, 1e6 do t['x' .. i] = i end for i = 1, 1e6 do t['x' .. i] = nil end while true do next(t) end
	for i = 1, 1e9 do redis.log(3, ('x'):rep(1000)) end
	local function f(s) return (s:gsub('.', f)) end return f('x')
	local function f(a, b) table.sort({1, 2}, f) end f()
	local function f(d) return d == 0 or setmetatable({}, {__index = function(t, n) return n == 0 and coroutine.wrap(f)(d - 1) or t[n - 1] end})[3900] end return f(60)
	local function f() return load(f) end return f()
	local function f() for k in f do end end f()
	local t = setmetatable({}, {}) getmetatable(t).__concat = function(a, b) return a .. b end return t .. t
	local t = setmetatable({}, {}) getmetatable(t).__call = t t()`)

// Each of runawayScripts ends with an error, within bounded CPU time and memory.
func TestHungryScriptsEnd(t *testing.T) {
	db := newDatabase()
	var before, after runtime.MemStats
	for _, s := range runawayScripts {
		runtime.GC()
		runtime.ReadMemStats(&before)
		var r reply.Reply
		cpuTime := cputime.Measure(func() {
			r = db.eval(Options{Time: size.Choose(t, 30*time.Millisecond, 150*time.Millisecond)}, s, nil, nil)
		})
		runtime.ReadMemStats(&after)
		grownBytes := int64(after.Sys) - int64(before.Sys)
		t.Logf("%6d ms %5d MiB %5d MiB %s\n\t%.150s", cpuTime.Milliseconds(), (after.TotalAlloc-before.TotalAlloc)>>20, grownBytes>>20, s,
			strings.TrimSpace(r.Text))
		if !r.IsError() {
			t.Errorf("got a reply of kind %d, want an error: %s", r.Kind, s)
		}
		if cpuTime > 10*time.Second {
			t.Errorf("the script took %v of CPU time, want at most 10s: %s", cpuTime, s)
		}
		if grownBytes > 600<<20 {
			t.Errorf("the script took %d MiB, want at most 600: %s", grownBytes>>20, s)
		}
	}
}

func TestMemoryIsLimited(t *testing.T) {
	db := newDatabase()
	for _, s := range lines(`
		local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1e5) .. i end
		local t = {} for i = 1, 1e9 do t[i] = coroutine.create(function() end) end
		local t = {} for i = 1, 1e9 do t[i] = {} t[i][1000000] = 1 end
		local function f(n, ...) if n == 0 then coroutine.yield() else f(n - 1, ...) end end local t = {} for i = 1, 100 do t[i] = coroutine.wrap(f) t[i](14, unpack({}, 1, 7000)) end
		local function f(n, ...) if n > 0 then f(n - 1, ...) end end local t = {} for i = 1, 100 do t[i] = coroutine.wrap(f) t[i](14, unpack({}, 1, 7000)) end
		local function keep(n, ...) return keep(n + 1, ('x'):rep(1e6) .. n, ...) end keep(1)
		local f = function() return 1 end for i = 1, 1e9 do local g, s = f, ('x'):rep(1e6) .. i f = function() return g, s end end`) {
		if r := db.eval(Options{Time: wait.Deadline}, s, nil, nil); !strings.Contains(r.Text, "not enough memory") {
			t.Errorf("%s: the reply is %q, want an error about memory", s, r.Text)
		}
	}
	r := db.eval(Options{}, `local n = 0 for i = 1, 1000 do local s = ('x'):rep(1e5) .. i n = n + #s end return n`, nil, nil)
	// The numbers from 1 to 1000 have 2893 digits in all.
	if r.N != 1000*1e5+2893 {
		t.Errorf("a script that only produces garbage has failed, or has a wrong result: %q", r.Text)
	}
}

func TestLimitsUndoChanges(t *testing.T) {
	db := newDatabase()
	r := db.eval(Options{Time: time.Millisecond}, `redis.call('hset', 'h', 'a', '1') pcall(function() while true do end end) return 'survived'`, nil, nil)
	if !r.IsError() || !strings.Contains(r.Text, "too long") {
		t.Errorf("the reply is %q, want an error about running for too long", r.Text)
	}
	if len(db.stored) > 0 {
		t.Error("changes of a script that was ended are stored")
	}
	r = db.eval(Options{}, `redis.call('hset', 'h', 'a', '1') error('x')`, nil, nil)
	if !r.IsError() || len(db.stored) != 1 {
		t.Errorf("after an ordinary error changes must stay; the reply is %q", r.Text)
	}
}

// unloadedSource is a Source that has not fetched any key yet.
type unloadedSource struct{}

func (unloadedSource) Load([]byte) (keyspace.Stored, bool, error) {
	return keyspace.Stored{}, false, nil
}

func TestMissingKeysEndAScript(t *testing.T) {
	space := keyspace.New(unloadedSource{}, 1)
	s, _ := Compile("pcall(redis.call, 'get', 'a') while true do pcall(redis.call, 'get', 'b') end")
	start := time.Now()
	_, undo := s.Run(&commands.Env{Space: space, Random: newDatabase().random}, nil, nil, Options{})
	if undo || len(space.Missing()) != 2 || time.Since(start) > runTimeMax/2 {
		t.Errorf("undo is %v, %d keys are missing, after %v; want no undo, 2 missing keys, and an early end", undo, len(space.Missing()), time.Since(start))
	}
}

func TestMissingKeysSeemAbsent(t *testing.T) {
	space := keyspace.New(unloadedSource{}, 1)
	s, _ := Compile("if redis.call('get', 'a') then return 1 end redis.call('set', 'b', 1) redis.call('incr', 'c') return redis.call('get', 'd')")
	s.Run(&commands.Env{Space: space, Random: newDatabase().random}, nil, nil, Options{})
	if missing := space.Missing(); string(bytes.Join(missing, nil)) != "acd" {
		t.Errorf("%q are missing, want a, c and d", missing)
	}
}

func BenchmarkScript(b *testing.B) {
	db := newDatabase()
	s, fault := Compile(fixedWindowScript)
	if fault != "" {
		b.Fatal(fault)
	}
	keys, args := bytesOf([]string{"k"}), bytesOf([]string{"100000"})
	b.ReportAllocs()
	for b.Loop() {
		db.run(func(env *commands.Env) (reply.Reply, bool) { return s.Run(env, keys, args, Options{}) })
	}
}

// These scripts exceed limits that only Flotilla has, and Redis would run them successfully. Their errors must not look
// like Redis errors, because some clients swallow those.
func TestLimitsThatLuaLacksEndAScript(t *testing.T) {
	for _, s := range lines(`
		return ('x'):rep(2e7)
		local s = ('x'):rep(9e6) return s .. s
		local t = {} t[2^20 - 1] = 1 t[2^20] = 1
		return loadstring((' '):rep(2^16 + 1))
		local s = ('x'):rep(1e6) local t = {} for i = 1, 40 do t[i] = s end return t
		local s = {ok = ('x'):rep(1e6)} local t = {} for i = 1, 40 do t[i] = s end return t`) {
		db := newDatabase()
		r := db.eval(Options{}, "redis.call('set', 'k', 'v') "+s, nil, nil)
		if !strings.HasPrefix(r.Text, reply.UnsupportedPrefix) || len(db.stored) > 0 {
			t.Errorf("%s: the reply is %.100q, and %d keys are stored; want an error about an unsupported script, and no keys", s, r.Text, len(db.stored))
		}
	}
}

func TestTheErrorOfALongChunkNamesItsLimit(t *testing.T) {
	r := newDatabase().eval(Options{}, "loadstring((' '):rep(2^16))() loadstring((' '):rep(2^16 + 1))", nil, nil)
	if !strings.Contains(r.Text, "longer than 64 KiB") {
		t.Errorf("the reply is %.100q, want an error that names the limit of 64 KiB", r.Text)
	}
}
