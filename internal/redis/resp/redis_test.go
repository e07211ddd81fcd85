package resp

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// startRedis runs a real redis-server on a free port, or skips the test.
func startRedis(t *testing.T) string {
	t.Helper()
	return redistest.Start(t).Addr
}

// sameAsRedis lists scripts whose replies must match those of Redis byte for byte. Each runs on a new connection and an
// empty database. A line is a command whose words are separated by spaces. <sp>, <nl> and <empty> stand for a space, a
// newline and an empty argument.
var sameAsRedis = []struct{ name, script string }{
	{"strings", `
		get k
		set k v
		get k
		set k v2 nx
		set k v2 xx
		set k2 v xx
		set k v3 get
		set none v get
		set k v4 nx get
		set k5 v4 nx get
		set k6 v4 xx get
		get k6
		getset k v5
		getset new v
		getdel k
		getdel k
		setnx k a
		setnx k b
		append k bcd
		append fresh x
		strlen k
		strlen nokey
		type k
		type nokey
		mset a 1 b 2 a 3
		mget a b c a
		exists a b c a
		touch a b c
		del a a c
		unlink b b
		dbsize`},
	{"several keys", `
		mset a 1 b 2 c 3 a 4
		mget a b c d a
		msetnx d 1 e 2 f 3
		msetnx g 1 a 2
		msetnx h 1 h 2
		msetnx a
		msetnx a 1 b
		mget a g h d
		exists a b c d e f g a
		touch a b none
		del a b g a
		unlink c d none
		mget a b c d e f
		mset k
		mset k v k`},
	{"renaming", `
		rename k k
		renamenx k k
		rename k other
		renamenx k other
		set k v
		rename k k
		renamenx k k
		rename k other
		exists k other
		get other
		set k w
		renamenx k other
		get other
		renamenx other third
		mget k other third
		set third x ex 100
		rename third k
		ttl k
		get k
		set plain 1
		rename plain k
		ttl k
		set e x ex 100
		renamenx e f
		ttl f
		ttl e
		rename a
		rename a b c
		renamenx a
		incr n
		rename n m
		incr m
		type m`},
	{"copying", `
		copy k k
		copy k k replace
		copy k other
		copy k other replace
		set k v ex 100
		set k v ex 10 ex 100
		copy k other
		copy k other
		ttl other
		set k w
		copy k other
		get other
		copy k other replace
		ttl other
		get other
		copy k k
		copy k third db 0
		copy k third db 0 replace
		copy k third REPLACE db 0 RePlace
		copy k third db 1
		copy k third db -1
		copy k third db abc
		copy k third db 99999999999999999999
		copy k third db 4294967296
		copy k third db
		copy k third foo
		copy k third replace foo
		copy k
		copy k k db 7
		mget k other third
		copy none third replace
		get third`},
	{"transactions with renaming", `
		mset a 1 b 2 c x
		multi
		incr a
		rename a b
		get b
		incrby b 10
		exists a b
		append b x
		strlen b
		incr b
		copy b d
		append b y
		append d z
		mget a b c d
		renamenx c d
		renamenx c e
		msetnx a 1 f 2
		msetnx g 1 f 3
		mset h 1 i 2
		del h none
		rename none b
		rename a a
		exec
		mget a b c d e f g h i
		multi
		set t v ex 100
		rename t u
		ttl u
		ttl t
		persist u
		ttl u
		persist u
		expire u 200
		ttl u
		expire u 100 gt
		expire u 300 gt
		expire u 10 nx
		ttl u
		getex u persist
		getex u ex 500
		ttl u
		getset u w
		ttl u
		set u x keepttl
		set u y nx
		set u y xx get
		set u y nx get
		setnx u z
		setnx v z
		getdel v
		getdel v
		expire u 0
		get u
		set v 1 pxat 1
		get v
		type v
		setex v 100 w
		copy v x
		ttl x
		touch v x y
		ping
		decr v
		exec
		mget t u v x
		ttl x
		multi
		rename a
		exec
		multi
		copy a b db 3
		copy a a
		exec`},
	{"watch and renaming", `
		mset a 1 b 2
		watch a b c
		multi
		rename a c
		exec
		watch a b c
		set b 3
		multi
		rename c a
		exec
		mget a b c
		watch a b c d
		multi
		exec
		watch a b c d
		set d 1
		multi
		exec
		watch a b c d
		multi
		mget a b c d
		exec
		watch a b c d
		del c
		multi
		mget a b c d
		exec
		watch d
		rename d e
		multi
		ping
		exec
		watch e
		copy e d
		multi
		ping
		exec
		watch e
		copy d e replace
		multi
		ping
		exec
		watch a
		rename a a
		multi
		ping
		exec`},
	{"arguments of SET", `
		set a
		set a b nx xx
		set a b xx nx
		set a b nx nx
		set a b ex
		set a b ex 0
		set a b ex -1
		set a b ex abc
		set a b ex 9223372036854775807
		set a b px 9223372036854775807
		set a b exat 0
		set a b exat -5
		set a b exat 9223372036854775
		set a b exat 9223372036854775807
		set a b keepttl ex 5
		set a b ex 5 keepttl
		set a b ex 5 px 5
		set a b persist
		set a b foo
		set a b GeT Nx
		set a b pxat 5
		get a
		setex a 0 b
		setex a x b
		psetex a -1 b
		setex a 100 b
		ttl a
		set a c keepttl
		ttl a
		set a d
		ttl a`},
	{"integers", `
		incr n
		incrby n 5
		decr n
		decrby n 10
		get n
		incrby n abc
		incrby n 1.5
		incrby n 9223372036854775807
		incrby n 9223372036854775807
		decrby n -9223372036854775808
		set n 9223372036854775807
		incr n
		set n -9223372036854775808
		decr n
		set n <sp>1
		incr n
		set n 01
		incr n
		set n foo
		incr n
		set n <empty>
		incr n
		incrby n +1
		incrby n -0`},
	{"expiry", `
		ttl k
		pttl k
		expiretime k
		pexpiretime k
		expire k 10
		set k v
		ttl k
		pttl k
		expiretime k
		expire k 100
		ttl k
		persist k
		persist k
		persist none
		expireat k 33177117420
		expiretime k
		pexpiretime k
		pexpireat k 33177117420123
		expiretime k
		pexpiretime k
		expire k abc
		expire k 9223372036854775807
		expire k -9223372036854775808
		pexpire k 9223372036854775807
		expire nokey 9223372036854775807
		expire k -1
		exists k
		set k v
		expireat k 5
		exists k
		set k v
		expireat k 0
		exists k
		set k v
		pexpireat k -1
		exists k`},
	{"conditional expiry", `
		expire k 10 nx
		set k v
		expire k 10 xx
		expire k 10 gt
		expire k 100 lt
		ttl k
		expire k 10 nx
		expire k 50 gt
		expire k 200 gt
		ttl k
		expire k 50 xx lt
		ttl k
		expire k 1 foo
		expire k 1 nx xx
		expire k 1 nx gt
		expire k 1 gt lt
		expire k -1 gt
		expire k -1 lt
		exists k`},
	{"GETEX", `
		getex k
		set k v
		getex k
		getex k ex 100
		ttl k
		getex k persist
		ttl k
		getex k ex 0
		getex k exat -1
		getex k foo
		getex k ex 10 persist
		getex k persist ex 10
		getex k nx
		getex k pxat 33177117420000
		expiretime k
		getex k pxat 1
		exists k`},
	{"transactions", `
		exec
		discard
		multi
		multi
		set k v
		incr k
		set k v ex abc
		mget k none
		ping
		watch k
		echo hi
		getex k persist
		exec
		multi
		foo
		set a b
		exec
		get a
		multi
		set a
		exec
		multi
		set a 1
		discard
		get a
		multi
		exec
		multi
		exec x
		exec
		discard x
		multi
		discard x
		exec
		exec x
		watch
		unwatch
		multi
		unwatch
		del k a
		exists k
		setnx k 1
		setnx k 2
		getset k 3
		getdel k
		append k x
		strlen k
		expire k 100
		persist k
		persist k
		ttl k
		type k
		exec
		multi
		select 0
		client getname
		exec`},
	{"watch", `
		watch k
		multi
		set k v
		exec
		watch k
		set k 2
		multi
		get k
		exec
		watch k
		unwatch
		set k 3
		multi
		get k
		exec
		watch none
		set none 1
		multi
		ping
		exec
		watch a b
		del a
		multi
		set a 1
		exec
		watch a
		expire a 100
		multi
		exec`},
	{"collections", `
		hset h a 1 b 2
		hget h a
		hget h c
		hget none a
		hset h a
		get h
		incr h
		append h x
		getset h x
		getdel h
		set h x get
		mget h none
		strlen h
		exists h
		ttl h
		expire h 100
		ttl h
		persist h
		hget h b
		set s v
		hget s a
		set h v
		get h
		hset c a 1
		copy c d
		rename d e
		hget e a
		del c e
		exists c e`},
	{"transactions with collections", `
		multi
		set s 1
		hset h a 1
		hget h a
		hget s a
		incr s
		get h
		ping
		mget s h
		select 0
		exec
		watch h
		multi
		hset h a 2
		exec
		watch h s
		hset h a 3
		multi
		hset h a 4
		set s 4
		exec
		hget h a
		watch h s x y
		multi
		hget h a
		get s
		exec
		watch h s x y
		set y 1
		multi
		hget h a
		exec
		multi
		hset h
		exec
		multi
		strlen s
		type h
		getex s ex 100
		ttl s
		exec`},
	{"scripts", `
		eval return<sp>1
		eval return<sp>1 a
		eval return<sp>1 -1
		eval return<sp>1 2 a
		evalsha abc 0
		evalsha e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
		eval return<sp>1 0
		evalsha E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0
		evalsha e0e1f9fabfc9d4800c877a703b823ac0578ff8db a
		script exists e0e1f9fabfc9d4800c877a703b823ac0578ff8db foo
		script load return<sp>1
		script load return<sp>)
		script flush foo
		script flush sync async
		script exists e0e1f9fabfc9d4800c877a703b823ac0578ff8db
		script flush sync
		script exists e0e1f9fabfc9d4800c877a703b823ac0578ff8db
		script flush
		script kill
		eval return<sp>) 0
		eval retur<sp>1 5
		eval_ro return<sp>redis.call('set',KEYS[1],'b') 1 k
		eval return<sp>{redis.call('set',KEYS[1],ARGV[1]),redis.call('get',KEYS[1]),redis.call('hset','h','f','1')} 1 k v
		get k
		hget h f
		eval_ro return<sp>redis.call('get',KEYS[1]) 1 k
		script load return<sp>redis.call('incrby',KEYS[1],ARGV[1])
		multi
		incr n
		evalsha abc 0
		eval return<sp>redis.call('incrby',KEYS[1],ARGV[1]) 1 n 5
		eval return<sp>ARGV 0 a b
		exec`},
	{"tools", `
		client kill a
		client pause x
		client pause -1
		client pause 0 foo
		client pause 0 write
		client unpause
		client unblock 999999
		client unblock a
		client unblock 5 foo
		client getredir
		client trackinginfo
		client tracking off
		client tracking foo
		client kill id 999999
		client kill id a
		client kill type foo
		client kill addr 1.2.3.4:5
		client kill user foo
		client kill foo bar
		client kill 1.2.3.4:5
		client kill skipme x
		client kill id 1 id
		slowlog get 5 6
		slowlog get -2
		slowlog get a
		slowlog reset
		slowlog len
		slowlog get
		slowlog
		latency latest
		latency history foo
		latency reset
		latency graph foo
		bgsave now
		bgsave schedule now
		client list id 0
		memory usage none
		memory usage none foo 5
		memory usage none samples a
		memory usage none samples -1
		memory purge
		role
		config get requirepass
		move k 0
		move k 99
		move k a
		save
		acl whoami
		module list`},
	{"databases", `
		select 0
		swapdb 0 0
		swapdb 3 3
		swapdb 0 16
		swapdb a 0
		swapdb 0 a
		wait 0 0
		wait a 0
		wait 0 a
		wait 0 -1
		randomkey
		set k v
		randomkey`},
	{"connection", `
		ping
		ping hello
		ping a b
		echo
		echo x
		select 0
		select 1
		select abc
		select 4294967296
		auth x
		auth a b
		auth default x
		auth a b c
		client getname
		client setname foo
		client getname
		client setname a<sp>b
		client setname <empty>
		client getname
		client setname
		client foo
		client
		client id 3
		client reply foo
		client no-evict foo
		client no-evict on
		client list type x
		client list id x
		client list id 999999
		client list foo
		reset
		client getname
		hello 4
		hello abc
		hello 2 foo
		hello 2 auth a
		hello 2 auth a b
		hello 2 setname
		hello 2 setname a<sp>b
		quit`},
	{"mute", `
		client reply on
		client reply on`},
	{"unknown and refused", `
		foo
		foo a b
		foo <nl>
		client|id
		get
		get a b
		mset a
		mset a b c
		config foo
		config get
		config set foo bar
		config set save
		config set databases 5
		config set hz 20 zset-max-ziplist-entries 3 HASH-MAX-LISTPACK-VALUE 1mb
		config get zset-max-listpack-entries
		config get zset-max-ziplist-entries
		config get hash-max-listpack-value
		config set hz 30 hz 40
		config set hz 30 list-compress-depth -1
		config get hz
		config set hll-sparse-max-bytes 5x
		config set hll-sparse-max-bytes -5
		config set hll-sparse-max-bytes 5GB
		config get hll-sparse-max-bytes
		config set active-defrag-ignore-bytes 0
		config set activerehashing maybe
		config set activerehashing NO
		config get activerehashing
		config set maxmemory-samples 0
		config set maxmemory-samples 5.5
		config set maxmemory 0mb
		config set maxmemory-policy NoEviction
		config set hz 10 save
		config set tcp-keepalive 60
		config set min-slaves-to-write 0
		config set cluster-enabled yes
		config get cluster-enabled
		config get slave-read-only
		config get replicaof
		config get acl-pubsub-default
		config set loglevel loud
		config set slowlog-max-len 0
		slowlog len
		config set slowlog-max-len 128
		config rewrite
		config resetstat
		config get save
		config
		cluster
		cluster info
		cluster slots
		readonly
		readwrite
		asking
		debug sleep 0
		command foo
		command count x
		command info nope
		command list filterby foo x
		command list filterby
		command getkeys
		command getkeys foo bar
		command getkeys get
		command getkeys ping
		command getkeys object foo
		command getkeys object encoding
		command getkeysandflags foo bar
		command getkeysandflags ping x
		command getkeysandflags get a b
		command getkeysandflags set a 1
		command getkeysandflags set a 1 get
		command getkeysandflags bitfield a get u8 0
		command getkeysandflags bitfield a set u8 0 1
		command getkeysandflags sort a store b
		command getkeysandflags georadius a 1 1 1 m store b
		command getkeysandflags eval x 2 a b
		command getkeysandflags eval x 0
		command list filterby pattern CLIENT|ID
		command getkeys mset a 1 b 2
		command getkeys del a b c
		command docs nope
		time x
		flushall foo
		flushall a b
		flushdb async
		flushall sync
		info foo`},
	{"sixteen databases", `
		mset {a}1 x b y
		select 3
		mget {a}1 b
		dbsize
		set {a}1 z ex 1000
		hset h f v
		incr n
		append n 1
		ttl {a}1
		type h
		exists {a}1 b h
		keys {*
		scan 0 match {a}*
		scan 0 type hash
		dbsize
		move h 0
		move b 0
		move n 3
		move n 16
		copy n m db 7
		copy n n db 7 replace
		copy n n db 3
		select 0
		hgetall h
		dbsize
		eval return{redis.call('select',7),redis.call('get','n'),redis.call('set','made','1')} 0
		get made
		eval return<sp>redis.call('get',KEYS[1]) 1 {a}1
		select 7
		eval return<sp>redis.call('get',KEYS[1]) 1 made
		keys ma*
		rename made {a}1
		sort {a}1 get x
		del m n
		keys *
		randomkey
		flushdb
		randomkey
		dbsize
		select 3
		dbsize
		getdel {a}1
		del n
		dbsize
		select 0
		get {a}1
		flushdb
		dbsize
		select 5
		set k v
		reset
		get k
		set k w
		select 5
		get k
		flushall
		dbsize
		select 0
		dbsize`},
	{"databases in transactions", `
		set k 0
		multi
		select 4
		set k 4
		get k
		hset h f v
		select 5
		set k 5
		select 99
		mget k h
		exec
		get k
		select 0
		get k
		select 4
		mget k h
		hgetall h
		watch k
		multi
		select 6
		get k
		exec
		get k
		set k 6
		watch k
		set k 7
		multi
		select 0
		set k never
		exec
		get k
		watch k h
		select 4
		multi
		get k
		hgetall h
		exec
		multi
		select 8
		exec
		dbsize
		multi
		select 0
		discard
		dbsize
		multi
		select 0
		foo
		exec
		dbsize
		multi
		set k 8
		move k 9
		select 9
		get k
		copy k l db 0
		exec
		get k
		select 0
		mget k l`},
	{"blocking in databases", `
		rpush l a
		select 1
		blpop l 0.01
		rpush l b c
		blpop none l 0
		blmove l m left right 0
		xadd x 1-1 f v
		xread block 10 streams x 0
		select 0
		lrange l 0 -1
		blpop m 0.01`},
	{"scan", `
		scan abc
		scan 0 count 0
		scan 0 count abc
		scan 0 match
		scan 0 foo 1
		scan 0
		scan -1
		scan 12345
		scan +7
		scan ""
		scan 9007199254740991
		scan 18446744073709551615
		scan 18446744073709551616
		scan 1.5e+15
		set k v
		scan 0
		scan 0 match x*
		scan 0 match k*
		scan 0 type list
		scan 0 type foo
		hset h f v
		scan 0 type hash
		scan 0 type HASH match h* count 100
		scan 0 type zset
		del h
		scan 0 type string
		scan 0 match k count 100 type string
		keys *
		keys x
		keys`},
	{"all keys in a transaction", `
		mset a 1 b 2
		multi
		dbsize
		keys a*
		keys none
		scan 0 match b
		set c 3
		dbsize
		flushdb async
		dbsize
		keys *
		randomkey
		set d 4
		randomkey
		scan 0 count 1000
		flushall
		exec
		dbsize
		multi
		keys
		exec
		multi
		scan 0 foo 1
		scan x
		flushdb now
		exec
		select 3
		set other 1
		multi
		keys *
		dbsize
		select 0
		keys *
		flushall
		exec
		dbsize`},
}

// scriptLine turns a line of a script into arguments.
func scriptLine(line string) []string {
	words := strings.Fields(line)
	for i, w := range words {
		w = strings.NewReplacer("<sp>", " ", "<nl>", "\n", "<empty>", "").Replace(w)
		words[i] = w
	}
	return words
}

// TestSameAsRedis runs scripts against this server and against a real Redis, in
// both protocol versions, and compares the replies byte for byte.
func TestSameAsRedis(t *testing.T) {
	redis := startRedis(t)
	for _, version := range []string{"2", "3"} {
		for _, script := range sameAsRedis {
			t.Run("RESP "+version+" "+script.name, func(t *testing.T) {
				s, _ := startModel(t, 64, nil)
				reference, ours := dial(t, redis), dial(t, s.Addr().String())
				reference.do("FLUSHALL")
				began := time.Now()
				for _, c := range []*rawClient{reference, ours} {
					c.do("HELLO", version)
				}
				for _, line := range strings.Split(strings.TrimSpace(script.script), "\n") {
					args := scriptLine(line)
					want := reference.do(args...)
					got := ours.do(args...)
					if !redistest.SameReplies(args, got, want, began) {
						t.Errorf("%q\n ours: %q\nRedis: %q", args, got, want)
					}
				}
			})
		}
	}
}

// TestGlobAsRedis checks that patterns match the same keys as in Redis.
func TestGlobAsRedis(t *testing.T) {
	redis := startRedis(t)
	s, _ := startModel(t, 1, nil)
	reference, ours := dial(t, redis), dial(t, s.Addr().String())
	patterns := []string{"*", "a", "?", "a*", "*a", "a*b*c", "[ab]", "[^ab]", "[a-c]*", "[c-a]*", "[^a-c]*", "[", "[a", "[^", "[]", "[]a]", "[^]",
		`\*`, `\`, `a\`, `[\]]`, `[\`, "[a-", "[a-]", "[-a]", "**", "a**c", "*?", "?*?", "[[]", "x[^]]y", `[a\-c]`}
	keys := []string{"a", "b", "c", "d", "ab", "abc", "axbyc", "*", "[", "]", "-", `\`, `a\`, "^", "x[y", "[]", "aac", "xay"}
	for _, key := range keys {
		for _, c := range []*rawClient{reference, ours} {
			c.do("FLUSHALL")
			c.do("SET", key, "v")
		}
		for _, pattern := range patterns {
			if want, got := reference.do("KEYS", pattern), ours.do("KEYS", pattern); got != want {
				t.Errorf("%q with key %q: %q, Redis %q", pattern, key, got, want)
			}
		}
	}
}

// keyNotes matches the free-text notes in key specifications.
var keyNotes = regexp.MustCompile(`notes\r\n\$\d+\r\n[^\r]*`)

// TestTextsForPeopleAreOurOwn checks that help, summaries and notes are not copied from Redis. Only errors are the
// same, because programs depend on their text.
func TestTextsForPeopleAreOurOwn(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	reference, ours := dial(t, startRedis(t)), dial(t, s.Addr().String())
	calls := [][]string{{"COMMAND"}, {"COMMAND", "DOCS"}}
	for _, c := range s.commands.all {
		if slices.ContainsFunc(c.subcommands, func(sub *command) bool { return sub.Name == c.Name+"|help" }) {
			calls = append(calls, []string{c.Name, "HELP"})
		}
	}
	for _, args := range calls {
		redisReply := reference.do(args...)
		for line := range strings.SplitSeq(ours.do(args...), "\r\n") {
			sentence := strings.Trim(line, "+ .")
			if strings.Count(sentence, " ") >= 3 && !strings.ContainsAny(sentence, "[|") &&
				strings.Contains(redisReply, sentence) {
				t.Errorf("%s: Redis says %q too", args, sentence)
			}
		}
	}
}

// TestCommandInfoAsRedis compares the reply to COMMAND INFO with that of Redis.
func TestCommandInfoAsRedis(t *testing.T) {
	redis := startRedis(t)
	s, _ := startModel(t, 1, nil)
	reference, ours := dial(t, redis), dial(t, s.Addr().String())
	for _, c := range s.commands.all {
		names := []string{c.Name}
		if len(c.subcommands) > 0 || c.Name == "cluster" || c.Name == "spublish" {
			// Compare only the subcommands, because Redis has more of them. Redis treats the channel of SPUBLISH as a
			// key.
			names = nil
		}
		for _, sub := range c.subcommands {
			names = append(names, sub.Name)
		}
		for _, name := range names {
			want := reference.do("COMMAND", "INFO", name)
			got := ours.do("COMMAND", "INFO", name)
			want, got = keyNotes.ReplaceAllString(want, "notes"), keyNotes.ReplaceAllString(got, "notes")
			if !strings.HasPrefix(want, "*1\r\n$-1") && got != want {
				t.Errorf("%s:\n ours: %q\nRedis: %q", name, got, want)
			}
		}
	}
}
