package batches

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

const (
	worldDatabases = 3
	worldTime      = 1_800_000_000_000 // Unix milliseconds
	tenants        = "abc"
)

// keyRecipes holds the commands that create the keys of a tenant, such as a:s. K stands for the key and M for its mark,
// a unique number that reveals leaks. A command with # runs 25 times, each time with another number, and PAD stands
// for filler. Keys with a capital letter have pages, except M.
var keyRecipes = []struct{ letter, commands string }{
	{"s", "set K text-M"},
	{"n", "set K M ex 5000"},
	{"p", "pfadd K M 1"},
	{"h", "hset K f M 1 M M v"},
	{"e", "hset K f M 1 M M v gone M;hpexpire K 10 fields 1 gone;hexpire K 5000 fields 1 f"},
	{"o", "hset K f M;hpexpire K 10 fields 1 f"}, // All fields have expired.
	{"l", "rpush K M s n h f M"},
	{"t", "sadd K M s f 1"},
	{"z", "zadd K 1 M M f 2 s 3 1"},
	{"g", "geoadd K 13 38 M 13.1 38.1 f 13.2 38 1"},
	{"x", "xadd K 1-1 f M;xadd K 2-1 M v;xadd K 3-1 f M;xgroup create K g 0;xreadgroup group g M count 1 streams K >;xreadgroup group g c count 1 streams K >"},
	{"S", "set K M;setrange K 1100000 M"},
	{"H", "hset K f M 1 M;hset K # M-PAD"},
	{"L", "rpush K M s f;rpush K M-#-PAD"},
	{"T", "sadd K M f 1;sadd K M-#-PAD"},
	{"Z", "zadd K 1 M M f;zadd K # M-#-PAD"},
	{"X", "xadd K 1-1 f M;xadd K 2-1 f M;xgroup create K g 0;xreadgroup group g c count 1 streams K >;xadd K * f M-PAD-#"},
	{"M", "set K 1"}, // This key has the mark in its name, and no program names it.
}

func envOf(source keyspace.Source, now int64, seed uint64) *commands.Env {
	env := &commands.Env{Space: keyspace.New(source, now), Random: rand.New(rand.NewPCG(seed, 1)), Level: protocol.Highest}
	env.Space.DrawIDs(env.Random.Uint64)
	return env
}

func argsOf(words ...string) [][]byte {
	args := make([][]byte, len(words))
	for i, word := range words {
		args[i] = []byte(word)
	}
	return args
}

func newWorld(t *testing.T) *world {
	w := &world{stored: make(map[string]keyspace.Stored), byKey: make(map[string]int), byMark: make(map[string]int)}
	env := envOf(keyspace.EmptySource{}, worldTime-1000, 0)
	for db := range worldDatabases {
		env.Space.Select(db)
		for _, tenant := range tenants {
			for _, recipe := range keyRecipes {
				mark := fmt.Sprintf("%s%010d", markHead, env.Random.Int64N(1e10))
				name := string(tenant) + ":" + strings.ReplaceAll(recipe.letter, "M", mark)
				stored := keyname.InDatabase(db, []byte(name))
				w.byKey[string(stored)] = len(w.keys)
				w.byMark[mark] = len(w.keys)
				w.keys = append(w.keys, stored)
				fill := strings.NewReplacer("K", name, "M", mark, "PAD", strings.Repeat("_", 400))
				for line := range strings.SplitSeq(fill.Replace(recipe.commands), ";") {
					for i := range 1 + 24*strings.Count(line, "#") {
						if r := commands.Run(env, argsOf(strings.Fields(strings.ReplaceAll(line, "#", strconv.Itoa(i+5)))...)); r.IsError() {
							t.Fatalf("%s: %s", line, r.Text)
						}
					}
				}
				changes, _ := env.Space.Take()
				if recipe.letter != "M" && recipe.letter < "a" && len(changes) == 1 {
					t.Fatalf("%s has no pages", name)
				}
				for _, c := range changes {
					w.stored[string(c.Key)] = keyspace.Stored{Version: 1, Expires: c.Expires, Kind: c.Kind, Body: c.Body}
				}
			}
		}
	}
	return w
}

// templates holds calls that usually succeed. $h stands for a key with a hash, $k for any key, and $0 for a key that
// does not exist. DB stands for a database, PATTERN for a pattern that generates key names, and a/b for either a or b.
// DUMP stands for a valid argument of RESTORE. The letter after $ is that of a recipe in keyRecipes.
const templates = `get $s;set $k v;set $s v get;set $k v nx/xx/keepttl;getset $s v;getdel $s;getex $s;getex $s ex 100;getex $n persist;mget $s $k
mset $k v $k v;msetnx $0 v $0 v;setnx $k v;setex $k 100 v;psetex $k 9000 v;append $s v;strlen $s;setrange $s 1 v;getrange $s 0 40;substr $s 0 40
msetex 2 $k v $k v ex 100;set $s v ifeq/ifne v;xdelex $x delref/acked ids 1 1-1;xackdel $x g ids 1 1-1
lcs $n $n;incr $n;decr $n;incrby $n 0/1;decrby $n 0/1;incrbyfloat $n 0/1.5
setbit $s 3 0/1;getbit $s 3;bitcount $s 0 40;bitpos $s 1;bitop and/or/xor $k $n $n;bitop not $k $n;bitfield $s get u8 0;bitfield $s set/incrby u8 0 1
bitfield_ro $s get u8 0;pfadd $p x;pfcount $p;pfcount $p $p;pfmerge $p $p;pfdebug encoding/decode/todense $p
del $k $k;unlink $k;exists $k $k;touch $k;type $k;rename $k $k;renamenx $k $0;copy $k $0;copy $k $k replace;copy $k $k db DB replace
copy $k $0 db DB db DB;move $k DB;expire $k 0/100;pexpire $k 9000;expireat $k 1/1900000000;pexpireat $k 1900000000000;persist $k;ttl $k;pttl $k
expiretime $k;pexpiretime $k;dump $k;restore $k 0 DUMP replace;object encoding/idletime/refcount/freq $k;object help;memory usage $k
sort $l alpha;sort $t alpha store $k;sort $l by PATTERN alpha;sort $z alpha get PATTERN get #;sort $l by nosort get PATTERN store $k
sort $l alpha store $k store $k;sort_ro $l alpha limit 0 3;sort_ro $t alpha by PATTERN get PATTERN
keys */a:*/?:7*;scan 0;scan 0 match b* type string;randomkey;dbsize;flushdb;flushall
hset $h f v;hmset $h f v;hsetnx $h f/new v;hget $h f;hmget $h f 1 gone;hgetall $h;hkeys $h;hvals $h;hdel $h f/gone;hexists $h f/gone;hlen $h
hstrlen $h f;hincrby $h f 0/1;hincrbyfloat $h f 0/1.5;hrandfield $h;hrandfield $h 2/-2 withvalues;hscan $h 0
hexpire $h 0/100 fields 1 f;hpexpire $h 9000 fields 1 f;hexpireat $h 1900000000 fields 1 f;hpexpireat $h 1900000000000 fields 1 f
httl $h fields 2 f gone;hpttl $h fields 1 f;hexpiretime $h fields 1 f;hpexpiretime $h fields 1 f;hpersist $h fields 1 f;hgetex $h fields 1 f
hgetex $h ex 100 fields 1 f;hsetex $h ex 100 fields 1 f v;hgetdel $h fields 1 f
lpush $l v;rpush $l v;lpushx $l v;rpushx $l v;lpop $l;rpop $l 2;llen $l;lrange $l 0 -1;lindex $l 0;lset $l 1 v;linsert $l before f v;lrem $l 0 f
ltrim $l 1/0 -1/2;lpos $l f;lmpop 2 $0 $l left;blmpop 0 2 $l $l right count 2;lmove $l $l left right;rpoplpush $l $l;blpop $0 $l 0;brpop $l 0
blmove $l $l left left 0;brpoplpush $l $l 0
sadd $t v/f;srem $t f;sismember $t f;smismember $t f v;scard $t;smembers $t;spop $t;spop $t 2/100;srandmember $t 2;smove $t $t f;sscan $t 0
sinter $t $t;sunion $t $t;sdiff $t $t;sintercard 2 $t $t;sinterstore $k $t $t;sunionstore $k $t $t;sdiffstore $k $t $t
zadd $z 5 v/f;zadd $z incr 0 f;zadd $z xx ch incr 0 f;zadd $z 5 incr;zincrby $z 0 f;zrem $z f;zcard $z;zscore $z f;zmscore $z f v;zrank $z f;zrevrank $z f
zrandmember $z 2 withscores;zscan $z 0;zrange $z 0 -1 withscores;zrevrange $z 0 3;zrangebyscore $z 0 9;zrevrangebyscore $z 9 0;zrangebylex $z - +
zrevrangebylex $z + -;zrangestore $k $z 0 -1;zcount $z 0 9;zlexcount $z - +;zremrangebyrank $z 0 1;zremrangebyscore $z 0 9;zremrangebylex $z - +
zpopmin $z;zpopmax $z 2;bzpopmin $0 $z 0;bzpopmax $z 0;zmpop 2 $z $z min;bzmpop 0 1 $z max
zunion 2 $z $t withscores;zinter 2 $z $z;zdiff 2 $z $z;zintercard 2 $z $z;zunionstore $k 2 $z $z;zinterstore $k 2 $z $z weights 1 0;zdiffstore $k 2 $z $z
geoadd $g 13 38 v;geodist $g f 1;geohash $g f;geopos $g f;geosearch $g frommember f byradius 99 km;geosearchstore $k $g frommember f bybox 99 99 km
georadius $g 13 38 99 km;georadius $g 13 38 99 km store/storedist $k;georadiusbymember $g f 99 km;georadiusbymember $g f 99 km store $k
georadius_ro $g 13 38 99 km;georadiusbymember_ro $g f 99 km
xadd $x * f v;xadd $x maxlen 1 * f v;xlen $x;xrange $x - +;xrevrange $x + - count 2;xdel $x 1-1;xtrim $x maxlen 1;xsetid $x 1900000000000-1
xack $x g 1-1;xpending $x g;xpending $x g - + 5;xclaim $x g d 0 1-1;xclaim $x g d 0 2-1 force justid;xautoclaim $x g d 0 0;xread count 2 streams $x $x 0 0
xreadgroup group g c streams $x >/0;xgroup create $x new 0;xgroup create $0 g $ mkstream;xgroup createconsumer $x g d;xgroup delconsumer $x g c
xgroup destroy $x g;xgroup setid $x g 0;xgroup help;xinfo stream $x;xinfo stream $x full;xinfo groups $x;xinfo consumers $x g;xinfo help
publish news v;spublish news v;time;echo v;ping;select DB`

// hiddenKeyCalls holds calls with a key that Redis's key specifications miss.
var hiddenKeyCalls = []string{
	"georadius $g 13 38 99 km store $k store $k",
	"georadiusbymember $g f 99 km storedist $k storedist $k",
	"xreadgroup noack group g streams streams $x >",
}

// These scripts return every error that they catch, so that the test can check it for leaks.
const (
	scriptCalls = `return redis.call(unpack(ARGV))`
	// This script gets its arguments reversed, so that no argument is the name of a key.
	scriptReversedArgs = `local all, args = {}, {}
for _, word in ipairs(ARGV) do
	if word == ';' then all[#all+1], args = redis.pcall(unpack(args)), {} else args[#args+1] = word:reverse() end
end
return all`
	scriptCopies = `local r = redis.pcall(unpack(ARGV, 2))
redis.call('set', ARGV[1], cmsgpack.pack(r))
return r`
	scriptLists = `local all = {}
for i, name in ipairs(redis.call('keys', ARGV[1])) do all[i] = {name, redis.pcall(ARGV[2], name)} end
return all`
)

// requirements describes rights that are sufficient for a program, if a single selector has all of them.
type requirements struct {
	names     []string
	databases uint16
	right     right
	// commandNames holds the names of the program's commands.
	commandNames []string
	// isUnpredictable is true if the rights cannot be predicted, because a word was replaced at random or a call has a
	// hidden key.
	isUnpredictable bool
}

// everyName is a name that only the pattern * matches.
const everyName = "every name"

func (n *requirements) areMetBy(u *modelUser) bool {
	return !n.isUnpredictable && !slices.Contains(n.commandNames, u.bannedCommand) && slices.ContainsFunc(u.selectors, func(s modelSelector) bool {
		return s.databases&n.databases == n.databases && !slices.ContainsFunc(n.names, func(name string) bool { return !s.has(n.right, name) })
	})
}

// generator makes random programs.
type generator struct {
	*rand.Rand
	interpreter *Interpreter
	templates   [][]string
	dump        string
	// tenant owns most keys of the current program.
	tenant byte
	needs  requirements
}

func newGenerator(interpreter *Interpreter) *generator {
	g := &generator{interpreter: interpreter}
	for _, line := range strings.FieldsFunc(templates, func(r rune) bool { return r == ';' || r == '\n' }) {
		g.templates = append(g.templates, strings.Fields(line))
	}
	env := envOf(keyspace.EmptySource{}, worldTime, 0)
	commands.Run(env, argsOf("set", "k", "v"))
	g.dump = string(commands.Run(env, argsOf("dump", "k")).Data)
	return g
}

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g *generator) database() int {
	db := pick(g.Rand, 0, 0, 1, 1, 2)
	g.needs.databases |= 1 << db
	return db
}

func (g *generator) prefix() string {
	if g.oneIn(3) {
		return pick(g.Rand, "a:", "b:", "c:")
	}
	return string(g.tenant) + ":"
}

func (g *generator) key(letter byte) string {
	const letters = "snpheoltzgx00"
	if letter == 'k' || g.oneIn(25) {
		letter = letters[g.IntN(len(letters))]
	}
	switch {
	case letter == 'h' && g.oneIn(2):
		letter = pick[byte](g.Rand, 'e', 'e', 'o')
	case letter == 's' && g.oneIn(500), strings.IndexByte("hltzx", letter) >= 0 && g.oneIn(25):
		letter -= 'a' - 'A'
	}
	name := g.prefix() + string(letter)
	g.needs.names = append(g.needs.names, name)
	return name
}

// call returns the words of a command.
func (g *generator) call() []string {
	words := slices.Clone(pick(g.Rand, g.templates...))
	if g.oneIn(50) {
		words = strings.Fields(pick(g.Rand, hiddenKeyCalls...))
		g.needs.isUnpredictable = true
	}
	for i, word := range words {
		switch {
		case len(word) == 2 && word[0] == '$':
			words[i] = g.key(word[1])
		case word == "DB":
			words[i] = strconv.Itoa(g.database())
		case word == "DUMP":
			words[i] = g.dump
		case word == "PATTERN":
			words[i] = g.prefix() + pick(g.Rand, "*", "*", "*->f")
			g.needs.names = append(g.needs.names, everyName)
		case strings.Contains(word, "/"):
			words[i] = pick(g.Rand, strings.Split(word, "/")...)
		}
	}
	if len(words) > 1 && g.oneIn(30) {
		position := 1 + g.IntN(len(words))
		word := pick(g.Rand, g.key('k'), g.key('k'), "1", "2", "get", "store", "streams", "by", "db", "limit", "incr")
		words = slices.Replace(words, position, min(position+g.IntN(2), len(words)), word)
		g.needs.isUnpredictable = true
	}
	if c := catalog.FindAtLeader(argsOf(words[:min(2, len(words))]...)); c != nil && !c.Reads() {
		g.needs.right |= mayWrite
	}
	switch words[0] {
	case "flushall":
		g.needs.databases = everyDatabase
		fallthrough
	case "flushdb":
		g.needs.names = append(g.needs.names, everyName)
	}
	g.needs.commandNames = append(g.needs.commandNames, words[0])
	return words
}

// script returns the words of an EVAL.
func (g *generator) script() []string {
	words := []string{pick(g.Rand, "eval", "eval", "eval", "eval_ro"), "", "0"}
	g.needs.commandNames = append(g.needs.commandNames, words[0])
	if g.oneIn(4) {
		words[2] = "1"
		g.needs.right = mayRead | mayWrite
		words = append(words, g.key('k'))
	}
	switch g.IntN(10) {
	case 0:
		words[1] = scriptLists
		g.needs.right = mayRead | mayWrite
		g.needs.names = append(g.needs.names, everyName)
		words = append(words, g.prefix()+pick(g.Rand, "7*", "[nz]"), pick(g.Rand, "get", "del", "type"))
		g.needs.commandNames = append(g.needs.commandNames, words[len(words)-1])
	case 1, 2:
		words[1] = scriptCopies
		g.needs.right = mayRead | mayWrite
		words = append(append(words, g.key('k')), g.call()...)
	case 3, 4, 5:
		words = append(words, g.call()...)
		words[1] = scriptCalls
	default:
		words[1] = scriptReversedArgs
		for range 1 + g.IntN(3) {
			call := g.call()
			if g.oneIn(4) {
				call = append([]string{"select", strconv.Itoa(g.database()), ";"}, call...)
			}
			for _, word := range call {
				reversedWord := []byte(word)
				slices.Reverse(reversedWord)
				words = append(words, string(reversedWord))
			}
			words = append(words, ";")
		}
	}
	return words
}

// program returns the commands of a program, without a user.
func (g *generator) program() []Command {
	g.tenant = tenants[g.IntN(len(tenants))]
	g.needs = requirements{right: mayRead}
	program := make([]Command, pick(g.Rand, 1, 1, 1, 1, 1, 2, 2, 4))
	db := g.database()
	for i := range program {
		if g.oneIn(8) {
			db = g.database()
		}
		c := &program[i]
		c.Database = db
		if g.oneIn(7) {
			c.Args = argsOf(g.script()...)
			c.Script, _ = g.interpreter.Scripts.Get(c.Args[1], nil /* reserve */)
		} else {
			c.Args = argsOf(g.call()...)
		}
		if g.oneIn(12) && !g.needs.isUnpredictable {
			c.Once = onceOf(c)
		}
	}
	return program
}

// onceOf returns the data that ONCE adds to a command, or nil if the command has no key.
func onceOf(c *Command) *Once {
	keyPositions, _ := catalog.FindAtLeader(c.Args).KeysOf(c.Args)
	if len(keyPositions) == 0 {
		return nil
	}
	digest := sha256.Sum256(slices.Concat(c.Args...))
	return &Once{Key: keyname.InDatabase(c.Database, c.Args[keyPositions[0]]), ID: []byte("id"), Digest: digest[:limits.OnceDigestBytes], KeepMs: 1000, KeepsErrors: c.isScript()}
}
