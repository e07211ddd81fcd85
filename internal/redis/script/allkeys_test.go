package script

import "testing"

// Scripts can list all keys, and the lists include their own earlier changes.
func TestAllKeysLikeRedis(t *testing.T) {
	likeRedis(t, lines(`
		redis.call('mset', 'page:1', 1, 'page:2', 2, 'pale', 3, 'k', 4) redis.call('hset', 'pages', 'f', 1) return redis.call('dbsize')
		local k = redis.call('keys', 'page*') table.sort(k) return k
		redis.call('set', 'page:3', 1) redis.call('del', 'page:1') local k = redis.call('keys', 'page:*') table.sort(k) return k
		return redis.call('keys', 'p?le')
		return redis.call('keys', 'none*')
		local r = redis.call('scan', 0, 'count', 1000, 'match', 'page*') table.sort(r[2]) return r
		return redis.call('scan', '0', 'type', 'hash', 'count', 1000)
		return redis.pcall('scan', 'x')
		return redis.pcall('scan', 0, 'match')
		return redis.pcall('scan', 0, 'match', 'a', 'odd', 'b')
		return redis.pcall('scan', 0, 'count', 0)
		return redis.pcall('keys')
		return redis.call('exists', redis.call('randomkey'))
		return redis.call('del', unpack(redis.call('keys', 'page:*')))
		return redis.call('dbsize')
		return redis.pcall('flushdb', 'now')
		return {redis.call('flushdb'), redis.call('dbsize'), redis.call('randomkey')}
		redis.call('set', 'k', 1) redis.call('flushall', 'async') return redis.call('exists', 'k')
	`)...)
}

// Scripts cannot block on streams.
func TestScriptsDoNotBlockLikeRedis(t *testing.T) {
	likeRedis(t, lines(`
		redis.call('xadd', 's', '1-1', 'f', 'v') redis.call('xgroup', 'create', 's', 'g', '0') return redis.call('xread', 'streams', 's', '0')
		return redis.call('XREAD', 'BLOCK', '10', 'STREAMS', 's', '0')
		return redis.pcall('xread', 'count', '1', 'block', '0', 'streams', 's', '0')
		return redis.pcall('xread', 'block', 'x', 'streams', 's', '0')
		return redis.pcall('xread', 'count', 'x', 'block', '0', 'streams', 's', '0')
		return redis.pcall('xreadgroup', 'group', 'g', 'block', 'block', '0', 'streams', 's', '>')
		return redis.pcall('xreadgroup', 'group', 'g', 'block', 'streams', 's', '>')
		return redis.pcall('blpop', 'l', '0')
	`)...)
}

// Scripts can call MEMORY USAGE. The exact result is not compared, because in Redis it
// depends on the allocator.
func TestMemoryUsageLikeRedis(t *testing.T) {
	likeRedis(t, lines(`
		return redis.call('memory', 'usage', 'none')
		redis.call('set', 'k', 'value') return redis.call('memory', 'usage', KEYS[1], 'samples', 0) > 5
		return redis.pcall('memory', 'usage', 'k', 'samples')
		return redis.pcall('memory', 'usage', 'k', 'samples', -1)
		return redis.pcall('memory', 'usage', 'k', 'samples', 'x')
	`)...)
}
