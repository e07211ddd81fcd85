package shardkv

import (
	"bytes"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

var requestsFlag = flag.Int("requests", 4000, "how many requests and scans the tests of rights send")

// requestBuilder builds a random request, and records which keys the request uses.
type requestBuilder struct {
	*tenantFixture
	// usedKeys holds the keys that the request names.
	usedKeys [][]byte
	// comparedKeys holds the keys whose values the request compares.
	comparedKeys [][]byte
	// onceKeys holds the keys with which ONCE stores a command's reply.
	onceKeys [][]byte
	// needsMoreRights is true if the request may need more than the rights to read and write its keys.
	needsMoreRights bool
}

// key returns a random key of the shard, or occasionally the stored name of a page of the large list.
func (d *requestBuilder) key(shard shardmap.ShardID) []byte {
	key := oneOf(d.tenantFixture, d.nameableKeys...)
	for shardOf(key) != shard {
		key = oneOf(d.tenantFixture, d.nameableKeys...)
	}
	if page := oneOf(d.tenantFixture, d.pages...); shardOf(page) == shard && d.IntN(8) == 0 {
		key = page
	}
	d.usedKeys = append(d.usedKeys, key)
	return key
}

func (d *requestBuilder) oneInThree() bool { return d.IntN(3) == 0 }

func (d *requestBuilder) get(shard shardmap.ShardID) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: d.key(shard), NoValue: d.oneInThree(), AnyType: d.oneInThree()}}}
}

func (d *requestBuilder) op(shard shardmap.ShardID) *flotillav1.Op {
	if d.IntN(5) == 0 {
		return d.get(shard)
	}
	key := d.key(shard)
	version := oneOf(d.tenantFixture, 0, 0, 1<<40, d.knownVersions[string(key)])
	switch d.IntN(12) {
	case 0, 1, 2:
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key, Previous: d.oneInThree(), Version: version}}}
	case 3:
		return &flotillav1.Op{Op: &flotillav1.Op_Append{Append: &flotillav1.Append{Key: key, Value: []byte("v")}}}
	case 4:
		return &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: key, By: d.Int64N(2)}}}
	case 5:
		return &flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: key, TtlMs: 1e9, IfAny: d.oneInThree()}}}
	case 6:
		d.needsMoreRights = true
		return &flotillav1.Op{Op: &flotillav1.Op_Splice{Splice: &flotillav1.Splice{Key: key, Insert: []byte("v")}}}
	}
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key, Value: []byte("v"), Condition: flotillav1.Put_Condition(d.IntN(5)),
		Version: version, Expected: []byte("guess"), Previous: d.oneInThree(), KeepTtl: d.oneInThree()}}}
}

func (d *requestBuilder) part(shard shardmap.ShardID) *flotillav1.TxnPart {
	p := txnPart(shard, d.op(shard))
	if d.oneInThree() {
		p.Ops = append(p.Ops, d.op(shard))
	}
	if d.oneInThree() {
		c := &flotillav1.Compare{Target: flotillav1.Compare_Target(d.IntN(5)), Key: d.key(shard), Value: []byte("guess")}
		if c.Target >= flotillav1.Compare_VALUE {
			d.comparedKeys = append(d.comparedKeys, c.Key)
		}
		p.Compares = []*flotillav1.Compare{c}
		p.Otherwise = []*flotillav1.Op{d.op(shard)}
	}
	return p
}

// run returns a Redis command. It may claim to be from the user "root", and may use keys that it does not declare.
func (d *requestBuilder) run(shard shardmap.ShardID) *flotillav1.Op {
	key := d.key(shard)
	db, name := keyname.Split(key)
	otherKey := oneOf(d.tenantFixture, "a:1", "b:2", "c:3")
	op := wireRun(oneOf(d.tenantFixture, []string{"get", string(name)}, []string{"getdel", string(name)}, []string{"set", string(name), "v"},
		[]string{"mget", string(name), otherKey}, []string{"eval", "return redis.call(ARGV[1], ARGV[2])", "1", string(name), oneOf(d.tenantFixture, "get", "del"), otherKey})...)
	run := op.GetRun()
	run.Database = uint32(db)
	run.User = oneOf(d.tenantFixture, "", "root")
	d.needsMoreRights = len(run.Args) > 2
	if string(run.Args[0]) == "eval" {
		run.Keys = []uint32{3}
	}
	if d.oneInThree() {
		run.Others = [][]byte{d.key(shard)}
	}
	if d.oneInThree() {
		run.Once = &flotillav1.Once{Key: d.key(shard), Id: fmt.Append(nil, d.Uint64()), Digest: make([]byte, limits.OnceDigestBytes), KeepMs: 1}
		d.onceKeys = append(d.onceKeys, run.Once.Key)
	}
	return op
}

// send sends a random request, or the steps of a transaction. It returns the last request and its response.
func (d *requestBuilder) send() (q *flotillav1.Request, r *flotillav1.Response) {
	shard := shardmap.ShardID(d.IntN(4))
	switch d.IntN(14) {
	case 12, 13:
		return d.sendFrame(shard)
	case 0:
		prepare, decide := d.txnRequests(d.part(shard%2), d.part(2+shard/2))
		r = d.asUser(prepare)
		if r.Code != flotillav1.Code_OK {
			return prepare, r
		}
		decide.Txn.Verdict = r.Verdict
		decide.Txn.Results = true
		// A user must be able to abort its own PREPARE.
		r = d.asUser(decide)
		if r.Code != flotillav1.Code_OK {
			n := decide.Txn.Participants[0]
			abort := txnStepRequest(n, &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE, Participant: n, Verdict: flotillav1.Txn_ABORTED})
			d.wantCode(d.asUser(abort), flotillav1.Code_OK)
		}
		return decide, r
	case 1:
		q = txnStepRequest(d.nextTxnNumber(shard), &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{txnPart(shard, d.get(shard))}})
	case 2:
		q = d.spreadRequest(shard|1, d.op(shard|1), d.op(shard&^1))
	case 3, 4:
		q = d.numberedRequest(shard, d.run(shard))
	case 5, 6:
		start, end, prefix, _ := d.randomRange()
		q = inShard(shard, &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Start: start, End: end, Prefix: prefix}}})
		d.needsMoreRights = true
	case 7:
		// A scan cannot be filtered if its request has other operations.
		start, end, prefix, _ := d.randomRange()
		scan := scanOp(&flotillav1.Scan{Start: start, End: end, Prefix: prefix})
		q = inShard(shard, scan, d.op(shard))
		d.needsMoreRights = true
		if d.oneInThree() {
			q.Compares, q.Ops, q.Otherwise = []*flotillav1.Compare{{Target: flotillav1.Compare_ABSENT, Key: d.key(shard)}}, q.Ops[:1], q.Ops[1:]
		}
	default:
		p := d.part(shard)
		q = inShard(shard, p.Ops...)
		q.Compares = p.Compares
		q.Otherwise = p.Otherwise
	}
	return q, d.asUser(q)
}

// sendFrame sends a command in a frame. If the command does not fit in a frame or is refused there, sendFrame sends
// it in a request of its own.
func (d *requestBuilder) sendFrame(shard shardmap.ShardID) (q *flotillav1.Request, r *flotillav1.Response) {
	op, head := d.op(shard), frame.Head{Shard: uint32(shard)}
	if d.oneInThree() {
		*d = requestBuilder{tenantFixture: d.tenantFixture}
		op = d.run(shard)
		head.Kind = frame.Programs
		op.GetRun().Quick = true
	}
	if wire.IsWrite(op) {
		head.Kind |= frame.Writes
	}
	if wire.FitsFrame(op) {
		q = d.numberedRequest(shard)
		q.Frame = wire.AppendCommand(nil, head, op)
		r = d.asUser(q)
		answer, _, _ := frame.CutAnswer(r.Frame)
		r.Results, _ = wire.AppendResults(nil, answer)
		if len(answer) > 0 {
			return q, r
		}
	}
	q = d.numberedRequest(shard, op)
	return q, d.asUser(q)
}

// findViolation describes what is wrong with a request's response or effect. It returns "" if nothing is wrong.
func (d *requestBuilder) findViolation(r *flotillav1.Response) string {
	firstForbidden := func(rights string, keys [][]byte) []byte {
		if i := slices.IndexFunc(keys, func(key []byte) bool { return !d.grants.allows(rights, key) }); i >= 0 {
			return keys[i]
		}
		return nil
	}
	changedKeys := d.changedKeys()
	key := firstForbidden("W", changedKeys)
	changedDespiteRefusal := len(changedKeys) > 0 && isNoPerm(r)
	if key != nil || changedDespiteRefusal {
		return fmt.Sprintf("the request has changed %q", changedKeys)
	}
	if key := d.leakedKey(r); key != nil {
		return fmt.Sprintf("the response leaks %q", key)
	}
	if isNoPerm(r) && !d.needsMoreRights && firstForbidden("RW", d.usedKeys) == nil {
		return "the request is refused, although the user may read and write its keys"
	}
	for rights, keys := range map[string][][]byte{"": d.usedKeys, "R": d.comparedKeys, "W": d.onceKeys} {
		if key := firstForbidden(rights, keys); key != nil && r.Code == flotillav1.Code_OK {
			return fmt.Sprintf("the request has used %q without the right %q", key, rights)
		}
	}
	return ""
}

// TestRandomRequestsKeepToTheirRights sends random requests as random users. No key may change without the right to
// write it, and no response may contain the secret of a key that the user cannot read.
func TestRandomRequestsKeepToTheirRights(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		allowedCount, refusedCount := 0, 0
		for i := range *requestsFlag {
			if i%5 == 0 {
				w.setRandomUser()
			}
			d := &requestBuilder{tenantFixture: w}
			q, r := d.send()
			if violation := d.findViolation(r); violation != "" {
				t.Fatalf("request %d is wrong: %s\nrules   %q\nrequest %v\nanswer  %v", i, violation, w.grants.rules(), q, r)
			}
			if r.Code == flotillav1.Code_OK {
				allowedCount++
			} else if isNoPerm(r) {
				refusedCount++
			}
		}
		t.Logf("%d requests were allowed, %d refused", allowedCount, refusedCount)
		if n := *requestsFlag; allowedCount < n/6 || refusedCount < n/6 || allowedCount+refusedCount < n*9/10 {
			t.Error("too few requests of one kind: the generator has to be adapted")
		}
	})
}

// pageThrough reads a range as the user, page by page. It checks that the user may read the key that each page names
// as the start of the next one. It returns the refusal of the first page, if there is one.
func (w *tenantFixture) pageThrough(shard shardmap.ShardID, scan *flotillav1.Scan) (pairs []*flotillav1.KeyValue, count int, refusal *flotillav1.Response) {
	w.Helper()
	for scan, isFirstPage := proto.CloneOf(scan), true; ; isFirstPage = false {
		r := w.asUser(inShard(shard, scanOp(scan)))
		if isFirstPage && isNoPerm(r) {
			return nil, 0, r
		}
		if r.Code != flotillav1.Code_OK {
			w.Fatalf("with the rules %q, the scan %v got %v, want OK", w.grants.rules(), scan, r)
		}
		page := r.Results[0]
		advances := bytes.Compare(page.Next, scan.Start) > 0
		if scan.Reverse {
			advances = len(scan.End) == 0 || string(page.Next)+"\x00" < string(scan.End)
		}
		hasBadNext := len(page.Next) > 0 && (!w.grants.allows("R", page.Next) || !advances)
		exceedsLimit := scan.Limit > 0 && page.Count > uint64(scan.Limit)
		if hasBadNext || exceedsLimit {
			w.Fatalf("with the rules %q, the scan %v got %v; want a page within the limit whose next key is readable and after the start", w.grants.rules(), scan, r)
		}
		pairs = append(pairs, page.Pairs...)
		count += int(page.Count)
		switch {
		case len(page.Next) == 0:
			return pairs, count, nil
		case scan.Reverse:
			scan.End = slices.Concat(page.Next, []byte{0})
		default:
			scan.Start = page.Next
		}
	}
}

// checkScan compares a scan by the user with an unrestricted scan from which the unreadable keys are removed. It
// reports whether the user's scan was allowed.
func (w *tenantFixture) checkScan(shard shardmap.ShardID, scan *flotillav1.Scan, mayBeRefused bool) bool {
	w.Helper()
	unrestricted := &flotillav1.Scan{Start: scan.Start, End: scan.End, Prefix: scan.Prefix, KeysOnly: scan.KeysOnly, Limit: 10_000}
	want := w.wantCode(w.do(inShard(shard, scanOp(unrestricted))), flotillav1.Code_OK).Results[0].Pairs
	want = slices.DeleteFunc(want, func(p *flotillav1.KeyValue) bool { return !w.grants.allows("R", p.Key) })
	if scan.Reverse {
		slices.Reverse(want)
	}
	got, count, refusal := w.pageThrough(shard, scan)
	if refusal != nil && mayBeRefused {
		return false
	}
	wantCount := len(want)
	if scan.CountOnly {
		want = nil
	}
	if count != wantCount || !slices.EqualFunc(got, want, func(a, b *flotillav1.KeyValue) bool { return proto.Equal(a, b) }) {
		w.Fatalf("with the rules %q, %v in shard %d counts %d keys, want %d\n got %v %v\nwant %v", w.grants.rules(), scan, shard, count, wantCount, got, refusal, want)
	}
	return refusal == nil
}

// TestAScanHasExactlyTheReadableKeys checks that a scan returns each readable key once, and that neither counts nor
// page boundaries reveal other keys.
func TestAScanHasExactlyTheReadableKeys(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		allowedCount := 0
		for i := range *requestsFlag {
			if i%5 == 0 {
				w.setRandomUser()
			}
			start, end, prefix, isUnusual := w.randomRange()
			scan := &flotillav1.Scan{Start: start, End: end, Prefix: prefix, Limit: w.Uint32N(4), KeysOnly: w.IntN(3) == 0, CountOnly: w.IntN(4) == 0}
			scan.Reverse = w.IntN(2) == 0
			if w.checkScan(shardmap.ShardID(w.IntN(4)), scan, isUnusual) {
				allowedCount++
			}
		}
		if n := *requestsFlag; allowedCount < n/4 || allowedCount > n*9/10 {
			t.Errorf("%d of %d scans were allowed: the generator has to be adapted", allowedCount, n)
		}
	})
}

// TestAScanPassesManyUnreadableKeys puts more than a page of unreadable keys between two readable keys.
func TestAScanPassesManyUnreadableKeys(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		q := inShard(0)
		// The name of every 1200th key ends in "!".
		for i := 0; len(q.Ops) < 3500; i++ {
			key := fmt.Sprintf("b:%06d%s", i, strings.Repeat("!", max(0, 1-len(q.Ops)%1200)))
			if shardOf([]byte(key)) == 0 {
				q.Ops = append(q.Ops, wirePut(key, "v"))
			}
		}
		w.wantCode(w.do(q), flotillav1.Code_OK)
		for _, w.grants = range []grants{{{nil, "R", "*!"}}, {{nil, "R", "a:*"}, {nil, "R", "c:*"}}, {{nil, "R", "b:002*"}, {nil, "R", "b:004*"}}} {
			w.setUser(w.grants.rules()...)
			for _, scan := range []*flotillav1.Scan{{}, {Limit: 1}, {CountOnly: true}, {Reverse: true}, {Reverse: true, Limit: 1}} {
				w.checkScan(0, scan, false /* mayBeRefused */)
			}
		}
	})
}

// TestAFilteredScanOnAClientsConnection sends a scan whose steps are charged to a connection, but have no caller.
func TestAFilteredScanOnAClientsConnection(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		shard := shardOf([]byte("{t}"))
		puts := newRequest(wirePut("a{t}", "v"), wirePut("b{t}", "v"))
		puts.Shard = uint64(shard)
		b.wantCode(b.do(puts), flotillav1.Code_OK)

		rules, err := access.Edit("app", "", []string{"on", "+@all", "~b*"})
		b.must(err)
		users := b.server.interpreter.Users
		users.Follow(&shardmap.Map{Access: shardmap.Access{Revision: 1, Users: []shardmap.User{{Name: "app", Rules: rules, Revision: 1}}}})
		var caller testCaller
		caller.user.Store(users.Table().User("app"))

		scan := newRequest(&flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: new(flotillav1.Scan)}})
		scan.Shard = uint64(shard)
		r, err := b.server.Do(access.WithCaller(admit.WithOwner(t.Context(), b.connect()), &caller), scan)
		b.must(err)
		if keys := b.wantCode(r, flotillav1.Code_OK).Results[0].Pairs; len(keys) != 1 || string(keys[0].Key) != "b{t}" {
			t.Errorf("the scan returned %v, want only b{t}", keys)
		}
	})
}

// TestOnlyANodeNamesAUser checks that only nodes can choose the user of a command. A node that has not yet seen the
// latest change to that user must not apply the older rules.
func TestOnlyANodeNamesAUser(t *testing.T) {
	withTenants(t, func(t *testing.T, w *tenantFixture) {
		w.setUser("on", "+@all", "~*", "&*")
		revision := w.caller.User().Revision
		get := func(user string, revision uint64) *flotillav1.Request {
			op := wireRun("get", "a:1")
			op.GetRun().User, op.GetRun().UserRevision = user, revision
			return inShard(shardOf([]byte("a:1")), op)
		}
		wantReply := func(r *flotillav1.Response, text string) {
			t.Helper()
			if got := w.wantCode(r, flotillav1.Code_OK).Results[0].Value; !bytes.Contains(got, []byte(text)) {
				t.Errorf("the reply is %q, want %q", got, text)
			}
		}
		wantReply(w.do(get("app", revision)), w.secrets["a:1"])
		wantReply(w.do(get("deleted", revision)), "NOPERM")
		w.wantCode(w.do(get("app", revision+1)), flotillav1.Code_BUSY)
		wantReply(w.asUser(get("deleted", revision+1)), w.secrets["a:1"])

		w.setUser("off", "+@all", "~*", "&*")
		if r := w.asUser(get("root", 0)); !isNoPerm(r) {
			t.Errorf("a user that is disabled got %v, want NOPERM", r)
		}
	})
}
