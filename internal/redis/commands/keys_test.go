package commands

import "testing"

func TestKeysLikeRedis(t *testing.T) {
	likeRedis(t, `
		hset h a 1
		rpush l a b c
		sadd s 1 2 3
		zadd z 1 a
		exists h l none h
		touch h l none h
		touch
		type h
		type l
		type s
		type z
		type none
		type
		unlink z z none
		type z
		del
		rename h h
		rename none none
		rename none h
		rename h g
		hget g a
		exists h
		renamenx g l
		renamenx g g
		renamenx g h
		renamenx none h
		rename h
		rename h l
		hgetall l
		expire l 1000
		rename l m
		ttl m
		copy m m
		copy m n
		ttl n
		copy m n
		copy m s
		copy m s replace
		type s
		copy none s replace
		copy none none
		type s
		copy m x db 0
		copy m x DB 0 REPLACE
		copy m x db
		copy m x db 99
		copy m x db -1
		copy m x db 2147483648
		copy m x db abc
		copy m x other
		copy m m db abc
		exists x`)
}

func TestExpiryLikeRedis(t *testing.T) {
	likeRedis(t, `
		hset h a 1
		ttl h
		pttl h
		expiretime h
		pexpiretime h
		ttl none
		pttl none
		expiretime none
		pexpiretime none
		persist h
		persist none
		expire h 100
		ttl h
		expire h 200 nx
		expire h 200 xx
		ttl h
		expire h 100 gt
		expire h 300 gt
		expire h 400 lt
		expire h 150 lt
		expire h 90 xx gt
		expire h 50 xx lt
		ttl h
		persist h
		persist h
		expire h 100 gt
		expire h 100 xx
		expire h 100 xx lt
		ttl h
		expire h 100 lt
		ttl h
		expire h 100 nx xx
		expire h 100 nx gt
		expire h 100 nx lt
		expire h 100 gt lt
		expire h 100 other
		expire h abc other
		expire h abc
		expire none abc
		expire none 10
		expire none 10 nx
		expire h
		expire h 9223372036854775807
		expire h -9223372036854775808
		expire h 9223372036854775
		pexpire h 9223372036854775807
		expireat h 9223372036854775807
		pexpireat h 9223372036854775807
		pexpiretime h
		expiretime h
		expireat h 33177117420
		expiretime h
		pexpiretime h
		pexpireat h 33177117420499
		expiretime h
		pexpireat h 33177117420500
		expiretime h
		pexpire h 100000
		ttl h
		expireat h 1 gt
		expireat h 0
		exists h
		hset h a 1
		expire h 0
		exists h
		hset h a 1
		pexpire h -1
		exists h
		hset h a 1
		expire h -1000 nx
		hset h a 1
		expireat h -5 lt
		exists h
		hset h a 1
		expire h 100
		hset h b 1
		ttl h
		hdel h a b
		hset h a 1
		ttl h`)
}

// TestTTLRounds checks rounding with a stopped clock. The comparisons with Redis cannot
// check it, because they tolerate a difference of one second.
func TestTTLRounds(t *testing.T) {
	local := newLocal()
	local.now = 1_800_000_000_000
	for ms, want := range map[string]string{"499": ":0\r\n", "500": ":1\r\n", "100499": ":100\r\n", "100500": ":101\r\n"} {
		local.do("set", "k", "v", "px", ms)
		if ttl, pttl := local.do("ttl", "k"), local.do("pttl", "k"); ttl != want || pttl != ":"+ms+"\r\n" {
			t.Errorf("with %s ms left, TTL is %q and PTTL %q, want the TTL %q", ms, ttl, pttl, want)
		}
	}
}

func TestObjectLikeRedis(t *testing.T) {
	likeRedis(t, `
		object
		object help me
		object other
		object encoding
		object encoding none
		object refcount none
		object idletime none
		object freq none
		hset h a 1
		object encoding h
		object refcount h
		object idletime h
		object freq h
		object encoding h h
		hset h a 1234567890123456789012345678901234567890123456789012345678901234
		object encoding h
		hset h a 12345678901234567890123456789012345678901234567890123456789012345
		object encoding h
		sadd s 1 2 3
		object encoding s
		sadd s a
		object encoding s
		rpush l a
		object encoding l
		zadd z 1 a
		object encoding z
		zadd z 1 12345678901234567890123456789012345678901234567890123456789012345
		OBJECT ENCODING z`)
}

// Times are absolute, because the two servers do not run a command in the same millisecond.
func TestRandomKeysLikeRedis(t *testing.T) {
	for seed := range uint64(4) {
		randomLikeRedis(t, seed, grammar{
			"COMMAND": {"WRITE", "WRITE", "READ KEY", "exists KEY KEY", "ttl none", "sort KEY OPTION OPTION", "sort KEY OPTION store KEY", "sort KEY alpha", "sort KEY alpha desc store KEY"},
			"WRITE": {"del KEY", "unlink KEY KEY", "rename KEY KEY", "renamenx KEY KEY", "copy KEY KEY", "copy KEY KEY replace", "persist KEY",
				"EXPIRE KEY TIME", "EXPIRE KEY TIME WHEN", "EXPIRE KEY TIME WHEN WHEN", "set KEY NUMBER", "rpush KEY NUMBER NUMBER", "sadd KEY NUMBER NUMBER",
				"zadd KEY NUMBER NUMBER", "hset KEY NUMBER NUMBER", "hset KEY f NUMBER"},
			"READ":   {"type", "expiretime", "pexpiretime"},
			"EXPIRE": {"expireat", "pexpireat"},
			"TIME":   {"33177117420", "33177117421499", "33177117421500", "33177117429000", "-1", "0", "1"},
			"WHEN":   {"nx", "xx", "gt", "lt"},
			"KEY":    {"a", "b", "c", "1", "2", "3"},
			"NUMBER": {"1", "2", "3", "-4", "10"},
			"OPTION": {"asc", "desc", "limit 1 2", "by *", "by *->f", "get *", "get #", "get *->f", "get *->NUMBER"},
		}, "set a 1", 3000 /* steps */)
	}
}
