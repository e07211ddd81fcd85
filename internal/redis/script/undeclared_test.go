package script

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

func TestWhichScriptsMayUseUndeclaredKeys(t *testing.T) {
	for want, sources := range map[bool]string{
		false: `return 1
			redis.call('publish', ARGV[1], redis.sha1hex(redis.call('time')[1])) redis.call('pubsub', 'numsub', ARGV[1])
			redis.pcall('SET', KEYS[1], ARGV[1], 'px', tonumber(ARGV[2]))
			local key, limit = KEYS[1], ARGV[1] if redis.call('incr', key) > limit then redis.call('expire', key, 1) end
			local key if ARGV[1] then key = KEYS[1] else key = KEYS[2] end redis.call('get', key)
			local a, b = unpack(KEYS) redis.call('rename', a, b)
			for i = 1, #KEYS do redis.call('del', KEYS[i]) end
			for _, key in ipairs(KEYS) do redis.call('del', key) end
			redis.call('del', unpack(KEYS)) redis.call('hset', KEYS[1], unpack(ARGV))
			local call = redis.call call('get', KEYS[1])
			local function take(key, n) if n > 0 then take(key, n - 1) end redis.call('decr', key) end take(KEYS[1], 2)
			redis.call('zunionstore', KEYS[1], 2, KEYS[2], KEYS[3], 'weights', ARGV[1], 1)
			redis.call('xinfo', 'stream', KEYS[1])`,
		true: `redis.call('get', 'k')
			redis.call('get', ARGV[1])
			redis.call('get', KEYS[1] .. ':x')
			redis.call('get', redis.call('get', KEYS[1]))
			return {a = {redis.call('get', 'k')}}
			local t = {} t[redis.call('get', 'k')] = 1
			local t = {} function t:f(key) redis.call('get', key) end t:f('k')
			return redis.call('get', 'k'):len()
			repeat until redis.call('get', 'k')
			redis.call('rename', KEYS[1], ARGV[1])
			redis.call('del', KEYS[1], unpack(ARGV))
			redis.call('mset', KEYS[1], unpack(ARGV))
			redis.call(ARGV[1], KEYS[1])
			redis.call(unpack(ARGV))
			redis.call('object', ARGV[1], ARGV[2])
			redis.call('zunionstore', KEYS[1], ARGV[1], KEYS[2], ARGV[2])
			redis.call('select', 1) redis.call('get', KEYS[1])
			redis.call('sort', KEYS[1], 'by', 'w*')
			redis.call('keys', '*')
			redis.call('flushall')
			local key = KEYS[1] key = key .. 'x' redis.call('get', key)
			local a, b = KEYS[1], 'k' a, b = b, a redis.call('get', a)
			for _, key in ipairs(ARGV) do redis.call('del', key) end
			for key in ipairs(KEYS) do redis.call('del', key) end
			for key = 1, 2 do redis.call('del', key) end
			local function f(key) redis.call('get', key) end f(KEYS[1]) f('k')
			local function f(key) redis.call('get', key) end f(KEYS[1]) pcall(f, 'k')
			local function f(...) redis.call('get', ...) end f('k')
			local call = redis.call call('get', 'k')
			local call = redis.call local other = call other('get', 'k')
			local r = redis r.call('get', 'k')
			pcall(redis.call, 'get', 'k')
			redis[ARGV[1]]('get', 'k')
			_G.redis.call('get', 'k')
			loadstring(ARGV[1])()
			KEYS[1] = 'k' redis.call('get', KEYS[1])
			table.insert(KEYS, 'k') redis.call('get', KEYS[1])
			local KEYS = ARGV redis.call('get', KEYS[1])`,
	} {
		for source := range strings.Lines(sources) {
			s, fault := Compile(source)
			if fault != "" {
				t.Fatalf("%s: %s", source, fault)
			}
			if got := MayUseUndeclaredKeys(s); got != want {
				t.Errorf("got %v, want %v: %s", got, want, strings.TrimSpace(source))
			}
		}
	}
}

// TestEachCommandMayUseAnUndeclaredKey also checks that no number of unknown arguments makes the analysis panic.
func TestEachCommandMayUseAnUndeclaredKey(t *testing.T) {
	for _, e := range catalog.All() {
		name := strings.ReplaceAll(e.Name, "|", "', '")
		for count := range 10 {
			arguments := strings.Repeat(", ARGV[1]", count)
			Compile("redis.call('" + name + "'" + arguments + ")")
			s, _ := Compile("redis.call('" + name + "'" + arguments + ", unpack(ARGV))")
			if count == 0 && e.InDatabase && e.Keys[0] > 0 && !MayUseUndeclaredKeys(s) {
				t.Errorf("%s counts as declared", s.Source)
			}
		}
	}
}
