package script

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// These scripts are typical of those that client libraries send.
const (
	unlockScript = `if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end`

	extendScript = `
		local token = redis.call('get', KEYS[1])
		if not token or token ~= ARGV[1] then
			return 0
		end
		local expiration = redis.call('pttl', KEYS[1])
		if not expiration then expiration = 0 end
		if expiration < 0 then return 0 end
		local newttl = ARGV[2]
		if ARGV[3] == "0" then newttl = ARGV[2] + expiration end
		redis.call('pexpire', KEYS[1], newttl)
		return 1`

	multiLockScript = `
		local count = 0
		for i, key in ipairs(KEYS) do
			if redis.call("set", key, ARGV[1], "NX", "PX", ARGV[2]) then count = count + 1 end
		end
		if count ~= #KEYS then
			for i, key in ipairs(KEYS) do
				if redis.call("get", key) == ARGV[1] then redis.call("del", key) end
			end
			return 0
		end
		return count`

	fixedWindowScript = `
		local n = redis.call('incr', KEYS[1])
		if n == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end
		local left = redis.call('pttl', KEYS[1])
		return {n, left > 0 and left <= tonumber(ARGV[1])}`

	slidingWindowScript = `
		local key, now, window, limit = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
		redis.call('zremrangebyscore', key, '-inf', now - window)
		local count = redis.call('zcard', key)
		if count < limit then
			redis.call('zadd', key, now, ARGV[4])
			redis.call('pexpire', key, window)
			return {1, limit - count - 1}
		end
		local oldest = redis.call('zrange', key, 0, 0, 'WITHSCORES')
		return {0, oldest[2] + window - now}`

	tokenBucketScript = `
		local bucket = redis.call('hmget', KEYS[1], 'tokens', 'at')
		local rate, capacity, now, wanted = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
		local tokens = tonumber(bucket[1]) or capacity
		local at = tonumber(bucket[2]) or now
		tokens = math.min(capacity, tokens + math.max(0, now - at) * rate)
		local allowed = tokens >= wanted
		if allowed then tokens = tokens - wanted end
		redis.call('hset', KEYS[1], 'tokens', tokens, 'at', now)
		redis.call('expire', KEYS[1], math.ceil(capacity / rate) * 2)
		return {allowed and 1 or 0, tostring(tokens)}`

	enqueueScript = `
		local id = redis.call('incr', KEYS[1])
		local job = KEYS[2] .. ':' .. id
		redis.call('hmset', job, 'name', ARGV[1], 'data', ARGV[2], 'opts', cjson.encode(cmsgpack.unpack(ARGV[3])), 'attempts', 0)
		local opts = cjson.decode(ARGV[4])
		if opts.delay and opts.delay > 0 then
			redis.call('zadd', KEYS[4], opts.delay * 0x1000 + bit.band(id, 0xfff), id)
		else
			redis.call('lpush', KEYS[3], id)
		end
		return id .. ''`

	dequeueScript = `
		local due = redis.call('zrangebyscore', KEYS[3], 0, ARGV[1], 'LIMIT', 0, 1000)
		if #due > 0 then
			redis.call('zrem', KEYS[3], unpack(due))
			redis.call('lpush', KEYS[1], unpack(due))
		end
		local id = redis.call('rpoplpush', KEYS[1], KEYS[2])
		if not id then return false end
		local job = redis.call('hgetall', KEYS[4] .. ':' .. id)
		redis.call('hincrby', KEYS[4] .. ':' .. id, 'attempts', 1)
		return {id, job}`

	semaphoreScript = `
		if redis.call('type', KEYS[1]).ok ~= 'zset' then redis.call('del', KEYS[1]) end
		redis.call('zremrangebyscore', KEYS[1], '-inf', ARGV[1])
		if redis.call('zscore', KEYS[1], ARGV[2]) or redis.call('zcount', KEYS[1], '-inf', '+inf') < tonumber(ARGV[3]) then
			redis.call('zadd', KEYS[1], ARGV[4], ARGV[2])
			return true
		end
		return false`
)

func TestProgramsLikeRedis(t *testing.T) {
	// Each call has the arguments of EVAL: the script, the number of keys, the keys, and the other arguments.
	calls := [][]string{
		{"return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])", "1", "lock", "me", "100000"},
		{"return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])", "1", "lock", "you", "100000"},
		{extendScript, "1", "lock", "me", "100000", "0"},
		{extendScript, "1", "lock", "you", "100000", "0"},
		{unlockScript, "1", "lock", "you"},
		{unlockScript, "1", "lock", "me"},
		{unlockScript, "1", "lock", "me"},
		{multiLockScript, "3", "a", "b", "c", "me", "100000"},
		{multiLockScript, "2", "d", "b", "you", "100000"},
		{"return redis.call('mget', unpack(KEYS))", "4", "a", "b", "c", "d"},
		{fixedWindowScript, "1", "fixed", "60000"},
		{fixedWindowScript, "1", "fixed", "60000"},
		{slidingWindowScript, "1", "sliding", "1000000", "100000", "2", "a"},
		{slidingWindowScript, "1", "sliding", "1010000", "100000", "2", "b"},
		{slidingWindowScript, "1", "sliding", "1020000", "100000", "2", "c"},
		{slidingWindowScript, "1", "sliding", "1101000", "100000", "2", "d"},
		{tokenBucketScript, "1", "bucket", "0.5", "10", "100", "7"},
		{tokenBucketScript, "1", "bucket", "0.5", "10", "101", "7"},
		{tokenBucketScript, "1", "bucket", "0.3", "10", "110", "5"},
		{enqueueScript, "4", "id", "job", "wait", "delayed", "mail", "{}", "\x81\xa1a\x01", `{"delay": 0}`},
		{enqueueScript, "4", "id", "job", "wait", "delayed", "mail", "{}", "\x81\xa1a\x01", `{"delay": 5}`},
		{dequeueScript, "4", "wait", "active", "delayed", "job", "20000"},
		{dequeueScript, "4", "wait", "active", "delayed", "job", "30000"},
		{dequeueScript, "4", "wait", "active", "delayed", "job", "30000"},
		{"return redis.call('hgetall', KEYS[1])", "1", "job:1"},
		{semaphoreScript, "1", "semaphore", "0", "x", "1", "5"},
		{semaphoreScript, "1", "semaphore", "0", "y", "1", "5"},
		{semaphoreScript, "1", "semaphore", "6", "y", "1", "9"},
		{"redis.setresp(3) return redis.call('hgetall', KEYS[1])", "1", "bucket"},
		{"redis.setresp(3) local t = redis.call('zrange', KEYS[1], 0, -1, 'withscores') return t", "1", "semaphore"},
		{"redis.setresp(3) return redis.call('smembers', KEYS[1])", "1", "none"},
		{"redis.setresp(3) return {redis.call('zscore', KEYS[1], 'y'), type(redis.call('get', 'none'))}", "1", "semaphore"},
		{"return {type(redis.call('get', 'none')), redis.call('zscore', KEYS[1], 'y')}", "1", "semaphore"},
		{"redis.call('geoadd', KEYS[1], 13, 38, 'a') return redis.call('geopos', KEYS[1], 'a')", "1", "places"},
		{"redis.setresp(3) return redis.call('geopos', KEYS[1], 'a')[1][1].double * 1000", "1", "places"},
		{"return redis.call('hget', KEYS[1], 'x')", "1", "semaphore"},
		{"redis.call('set', 'before', 1) redis.call('hget', KEYS[1], 'x') redis.call('set', 'after', 1)", "1", "semaphore"},
		{"return redis.call('mget', 'before', 'after')", "0"},
		{"local r = redis.pcall('hget', KEYS[1], 'x') return {r.err, r.ok == nil}", "1", "semaphore"},
		{"return {pcall(redis.call, 'hget', KEYS[1], 'x')}", "1", "semaphore"},
		{"return redis.pcall('hget', KEYS[1], 'x')", "1", "semaphore"},
		{"redis.call('set', 'n', 1/3) redis.call('set', 'm', 2^53) redis.call('set', 'o', -0.5) return redis.call('mget', 'n', 'm', 'o')", "0"},
		{"return redis.call('incr', 'n')", "0"},
		{"return {redis.call('echo', 'x'), redis.call('ping'), redis.call('select', 0), #redis.call('time')}", "0"},
		{"return redis.call('eval', 'return 1', 0)", "0"},
		{"return redis.call('subscribe', 'x')", "0"},
		{"return redis.call('blpop', 'x', 1)", "0"},
		{"return redis.call('multi')", "0"},
		{"return redis.call('object', 'x')", "0"},
		{"return redis.call('object', 'encoding')", "0"},
		{"return redis.call('object', 'encoding', 'none')", "0"},
	}
	redis := redistest.Start(t)
	for _, resp3 := range []bool{false, true} {
		db := newDatabase()
		redis.Do(t, "flushall")
		if resp3 {
			redis.Do(t, "hello", "3")
		}
		for _, c := range calls {
			want := redis.Do(t, append([]string{"eval"}, c...)...)
			n := int(c[1][0] - '0')
			got := redistest.EncodeReply(db.eval(Options{}, c[0], c[2:2+n], c[2+n:]), resp3)
			if got != want {
				t.Errorf("RESP3 %v: %q\n got %q\nwant %q", resp3, c, got, want)
			}
		}
	}
}

func TestReadOnlyLikeRedis(t *testing.T) {
	redis := redistest.Start(t)
	db := newDatabase()
	for _, s := range []string{
		"return redis.call('set', 'a', 'b')", "return redis.pcall('set', 'a', 'b')", "return redis.call('get', 'a')",
		"return redis.call('publish', 'a', 'b')", "#!lua\nreturn 1", "#!lua flags=no-writes\nreturn 1",
	} {
		want := redis.Do(t, "eval_ro", s, "0")
		if got := redistest.EncodeReply(db.eval(Options{ReadOnly: true}, s, nil, nil), false /* resp3 */); got != want {
			t.Errorf("%q\n got %q\nwant %q", s, got, want)
		}
	}
}
