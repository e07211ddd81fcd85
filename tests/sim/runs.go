package sim

import (
	"slices"
	"strconv"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Some transactions are sent as Redis commands, which the leader of the deciding group runs in memory. Their replies
// are converted to ordinary results, so that all checks apply to them.

// fitsRedis reports whether a transaction can be sent as Redis commands. It must have no compares. It must also avoid
// the keys that clients use outside transactions, because their checks need versions, and Redis replies carry none.
func (o *op) fitsRedis() bool {
	return len(o.compares) == 0 && !slices.ContainsFunc(o.then, func(part *op) bool {
		return usedOutsideTxns(part.key) || part.kind == opCAS || part.kind == opTTL || part.kind == opStale
	})
}

// mirrorToRedisLists mirrors each append and get on an account's list (key j0, j1, ...) to the matching Redis list (key
// p0, p1, ...).
func (b *txnBuilder) mirrorToRedisLists(o *op) {
	for _, part := range o.then {
		if part.key[0] == 'j' && (part.kind == opAppend || part.kind == opGet) {
			b.addOp(o, part.kind, "p"+part.key[1:]).delta = part.delta
		}
	}
}

// init makes the pages of collections tiny, so that even small lists use several.
func init() { keyspace.SmallPages(20, 40) }

// appendAndCopy appends to a list and then replaces a copy of that list, so that the pages of the old copy have to be
// deleted.
const appendAndCopy = `local n = redis.call('rpush', KEYS[1], ARGV[1]) redis.call('copy', KEYS[1], KEYS[2], 'replace') return n`

// redisListOp converts an operation on a Redis list to a Redis command. Run.Keys holds the positions of the keys in
// Run.Args.
func (o *op) redisListOp() *flotillav1.Op {
	run := &flotillav1.Run{Keys: []uint32{1}, Reads: true, Args: [][]byte{[]byte("lrange"), []byte(o.key), []byte("0"), []byte("-1")}}
	if o.kind == opAppend {
		run = &flotillav1.Run{Keys: []uint32{3, 4}, Args: [][]byte{[]byte("eval"), []byte(appendAndCopy), []byte("2"), []byte(o.key), []byte("{" + o.key + "}copy"), []byte(o.value)}}
	}
	run.Quick = true
	return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}
}

// redisOp converts a single-key operation to a Redis command. If declaresKey is false, the request does not declare the
// key, and the group has to discover it as it does for scripts.
func (o *op) redisOp(declaresKey bool) *flotillav1.Op {
	if isCollection(o.key) {
		return o.redisListOp()
	}
	args := map[kind][]string{
		opGet:    {"get", o.key},
		opPut:    {"set", o.key, o.value},
		opDelete: {"del", o.key},
		opIncr:   {"incrby", o.key, strconv.FormatInt(o.delta, 10)},
		opAppend: {"append", o.key, o.value},
	}[o.kind]
	run := &flotillav1.Run{Reads: o.kind == opGet, Quick: true}
	if declaresKey {
		run.Keys = []uint32{1}
	}
	for _, a := range args {
		run.Args = append(run.Args, []byte(a))
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}
}

// fromRedis converts a Redis reply to the result of the equivalent native operation.
func (o *op) fromRedis(r *flotillav1.Result) *flotillav1.Result {
	got, err := reply.Decode(r.GetValue())
	assert.That(err == nil && !got.IsError(), "the reply to %s is %q: %v", o, got.Text, err)
	return resultOf(got)
}

func resultOf(got reply.Reply) *flotillav1.Result {
	result := &flotillav1.Result{Value: got.Data, Number: got.N, Existed: got.N > 0}
	for _, token := range got.List {
		result.Value = append(result.Value, token...)
	}
	isEmptyList := got.Kind == reply.KindBulks && len(got.List) == 0
	if got.Kind == reply.KindNull || isEmptyList {
		result.Status = flotillav1.Result_ABSENT
	}
	return result
}
