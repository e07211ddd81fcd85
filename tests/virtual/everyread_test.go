package virtual

import (
	"context"
	"crypto/sha1"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// In this file, a key that begins with @ is in the lower of two groups, and one that begins with ^ in the higher one.

// readKeys has the commands that create the keys. Each collection has one element, so that random picks agree.
var readKeys = []string{
	"SET @string v", "SET @pointer @link", "SET @link @string", "PFADD @hll m", "HSET @hash f v", "RPUSH @list 1", "SADD @set m",
	"ZADD @zset 1 m", "GEOADD @geo 0 0 m", "XADD @stream 1-1 f v", "SET ^string v",
}

const typeScript = "return redis.call('type', KEYS[1])"

// readCommands has a call of each read-only command on keys, as its names and their common arguments.
var readCommands = [][2]string{
	{"get strlen bitcount exists touch type ttl pttl expiretime pexpiretime dump mget memory|usage", "@string"},
	{"object|encoding object|freq object|idletime object|refcount", "@string"},
	{"getrange substr", "@string 0 -1"},
	{"getbit bitpos", "@string 1"},
	{"bitfield_ro", "@string GET u8 0"},
	{"mget exists lcs", "@string @link"},
	{"mget exists lcs", "@string ^string"},
	{"pfcount", "@hll"},
	{"hgetall hkeys hvals hlen hrandfield", "@hash"},
	{"hget hmget hexists hstrlen", "@hash f"},
	{"hscan", "@hash 0"},
	{"httl hpttl hexpiretime hpexpiretime", "@hash FIELDS 1 f"},
	{"llen sort_ro", "@list"},
	{"lrange", "@list 0 -1"},
	{"lindex lpos", "@list 0"},
	{"scard smembers srandmember", "@set"},
	{"sismember smismember", "@set m"},
	{"sscan", "@set 0"},
	{"sinter sunion sdiff", "@set @none"},
	{"sintercard", "2 @set @none"},
	{"xlen xinfo|stream xinfo|groups", "@stream"},
	{"xrange xrevrange", "@stream 1-1 1-1"},
	{"xread", "STREAMS @stream 0"},
	{"xpending xinfo|consumers", "@stream group"},
	{"zcard zrandmember", "@zset"},
	{"zscore zmscore zrank zrevrank", "@zset m"},
	{"zscan", "@zset 0"},
	{"zrange zrevrange", "@zset 0 -1"},
	{"zrangebyscore zrevrangebyscore zcount", "@zset 1 1"},
	{"zrangebylex zrevrangebylex zlexcount", "@zset [m [m"},
	{"zunion zinter zdiff zintercard", "2 @zset @geo"},
	{"geodist geohash geopos", "@geo m m"},
	{"geosearch", "@geo FROMMEMBER m BYRADIUS 1 km"},
	{"georadius_ro", "@geo 0 0 1 km"},
	{"georadiusbymember_ro", "@geo m 1 km"},
	{"keys", "@string*"},
	{"scan", "0 MATCH @string* COUNT 1000"},
	{"randomkey dbsize", ""},
	{"eval_ro", `"` + typeScript + `" 1 @string`},
	{"evalsha_ro", fmt.Sprintf("%x 1 @string", sha1.Sum([]byte(typeScript)))},
	// These scripts use keys that they do not declare.
	{"eval_ro", `"return redis.call('get', '@string')" 0`},
	{"eval_ro", `"return {redis.call('get', KEYS[1]), redis.call('hlen', '@hash'), redis.call('llen', '@list')}" 1 @string`},
	{"eval_ro", `"local k = KEYS[1] for i = 1, 3 do k = k and redis.call('get', k) end return k" 1 @pointer`},
	{"eval_ro", `"return {redis.call('get', KEYS[1]), redis.call('get', '^string')}" 1 @string`},
	{"eval_ro", `"return {redis.call('get', KEYS[1]), redis.call('get', '@string')}" 1 ^string`},
	{"eval_ro", `"return redis.call('keys', '@string*')" 1 @string`},
}

func TestEveryReadOnlyCommandHasACall(t *testing.T) {
	// Flotilla has no Redis functions, and LOLWUT reads no key.
	names := []string{"fcall_ro", "lolwut"}
	for _, c := range readCommands {
		names = append(names, strings.Fields(c[0])...)
	}
	for _, e := range catalog.All() {
		if e.Reads() && !slices.Contains(names, e.Name) {
			t.Errorf("readCommands lacks %s", e.Name)
		}
	}
}

// namedRead is a read that formats its result.
type namedRead struct {
	name string
	run  func() (string, error)
}

func formatted[T any](result T, err error) (string, error) { return fmt.Sprint(result), err }

// redisReads returns readCommands for a connection. expand replaces the names of keys.
func redisReads(c *conn, expand func(string) string) (reads []namedRead) {
	for _, command := range readCommands {
		for name := range strings.FieldsSeq(command[0]) {
			line := strings.ReplaceAll(name, "|", " ") + " " + command[1]
			reads = append(reads, namedRead{line, func() (string, error) { return formatted(c.do(expand(line))) }})
		}
	}
	return reads
}

// goReads returns the reads of the Go client that take a client.ReadOption.
func goReads(ctx context.Context, kv *client.Client, expand func(string) string, options ...client.ReadOption) []namedRead {
	key := expand("@string")
	hash, list, set := kv.Hash(expand("@hash"), options...), kv.List(expand("@list"), options...), kv.Set(expand("@set"), options...)
	zset, stream := kv.SortedSet(expand("@zset"), options...), kv.Stream(expand("@stream"), options...)
	span := []client.ScanOption{client.Prefix(key)}
	for _, o := range options {
		span = append(span, o)
	}
	scan := func(more ...client.ScanOption) (keys string, _ error) {
		for item, err := range kv.Scan(ctx, append(more, span...)...) {
			if err != nil {
				return "", err
			}
			keys += item.Key
		}
		return keys, nil
	}
	multiGet := func(keys string) (string, error) {
		return formatted(kv.MultiGet(ctx, strings.Fields(expand(keys)), options...))
	}
	return []namedRead{
		{"Get", func() (string, error) { return formatted(kv.Get(ctx, key, options...)) }},
		{"MultiGet in one group", func() (string, error) { return multiGet("@string @link") }},
		{"MultiGet in two groups", func() (string, error) { return multiGet("@string ^string") }},
		{"Scan", func() (string, error) { return scan() }},
		{"Scan with a limit", func() (string, error) { return scan(client.Limit(3)) }},
		{"Scan of keys in reverse", func() (string, error) { return scan(client.Reverse(), client.KeysOnly()) }},
		{"Count", func() (string, error) { return formatted(kv.Count(ctx, span...)) }},
		{"Hash.Get", func() (string, error) { return formatted(hash.Get(ctx, "f")) }},
		{"Hash.MultiGet", func() (string, error) { return formatted(hash.MultiGet(ctx, "f")) }},
		{"Hash.All", func() (string, error) { return formatted(hash.All(ctx)) }},
		{"Hash.Len", func() (string, error) { return formatted(hash.Len(ctx)) }},
		{"List.Range", func() (string, error) { return formatted(list.Range(ctx, 0, -1)) }},
		{"List.Len", func() (string, error) { return formatted(list.Len(ctx)) }},
		{"Set.Has", func() (string, error) { return formatted(set.Has(ctx, "m")) }},
		{"Set.Members", func() (string, error) { return formatted(set.Members(ctx)) }},
		{"Set.Len", func() (string, error) { return formatted(set.Len(ctx)) }},
		{"SortedSet.Score", func() (string, error) { return formatted(zset.Score(ctx, "m")) }},
		{"SortedSet.Rank", func() (string, error) { return formatted(zset.Rank(ctx, "m")) }},
		{"SortedSet.Range", func() (string, error) { return formatted(zset.Range(ctx, 0, -1)) }},
		{"SortedSet.RangeByScore", func() (string, error) { return formatted(zset.RangeByScore(ctx, 0, 2, 10)) }},
		{"SortedSet.Len", func() (string, error) { return formatted(zset.Len(ctx)) }},
		{"Stream.Range", func() (string, error) { return formatted(stream.Range(ctx, "-", "+", 10)) }},
		{"Stream.Len", func() (string, error) { return formatted(stream.Len(ctx)) }},
	}
}

// goLeaderReads returns the other reads of the Go client, except for Stream.Read, which waits if the key is absent.
func goLeaderReads(ctx context.Context, kv *client.Client, expand func(string) string) []namedRead {
	key := expand("@string")
	return []namedRead{
		{"Do", func() (string, error) { return formatted(kv.Do(ctx, "TYPE", key)) }},
		{"Eval", func() (string, error) { return formatted(kv.Eval(ctx, typeScript, []string{key})) }},
		{"Batch", func() (string, error) {
			return formatted(kv.Batch(ctx, client.GetOp(key), client.GetOp(expand("@link"))))
		}},
		{"Txn", func() (string, error) {
			return formatted(kv.Txn().If(client.Absent(key)).Else(client.GetOp(key)).Commit(ctx))
		}},
		{"Txn with commands", func() (string, error) {
			return formatted(kv.Txn().Then(client.CommandOp("TYPE", key), client.CommandOp("HLEN", expand("@hash"))).Commit(ctx))
		}},
		{"Update", func() (result string, err error) {
			err = kv.Update(ctx, func(tx *client.Tx) (err error) {
				result, err = formatted(tx.Get(key))
				return err
			})
			return result, err
		}},
	}
}
