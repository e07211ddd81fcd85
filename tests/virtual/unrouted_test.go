package virtual

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// unroutedCaller sends requests without a group to KV.Do, each to the next node.
type unroutedCaller struct {
	*nodetest.Cluster
	t     *testing.T
	ctx   context.Context
	calls int
}

// withUnroutedCaller runs a test on three nodes. Each group has one replica, so most requests need another node.
func withUnroutedCaller(t *testing.T, test func(*testing.T, *unroutedCaller)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: 32, Groups: 3, Replicas: 1})
		test(t, &unroutedCaller{Cluster: c, t: t, ctx: t.Context()})
	})
}

// parseRequest parses a request in protobuf's text format.
func parseRequest(t *testing.T, format string, args ...any) *v1.Request {
	t.Helper()
	q := new(v1.Request)
	mustSucceed(t, prototext.Unmarshal(fmt.Appendf(nil, format, args...), q))
	return q
}

func (u *unroutedCaller) send(q *v1.Request) *v1.Response {
	u.t.Helper()
	u.calls++
	r, err := v1.NewKVClient(u.Conn(u.calls%nodes)).Do(u.ctx, q)
	mustSucceed(u.t, err)
	return r
}

// want sends a request. The response's code, message and results must match a regular expression.
func (u *unroutedCaller) want(request, pattern string) {
	u.t.Helper()
	r := u.send(parseRequest(u.t, "%s", request))
	got := strings.TrimSpace(r.Code.String() + " " + r.Message)
	for _, result := range r.Results {
		got += fmt.Sprintf(" [%v %q %d]", result.Status, result.Value, result.Number+int64(result.Count))
	}
	if !regexp.MustCompile("^" + pattern).MatchString(got) {
		u.t.Errorf("%s: got %s, want %s", request, got, pattern)
	}
}

// list follows the pages of a scan, and returns all pairs. The pages must name only keys for which mayName is true.
func (u *unroutedCaller) list(scanFields string, mayName func(key string) bool) (pairs []*v1.KeyValue, pages int) {
	u.t.Helper()
	q := parseRequest(u.t, "ops{scan{%s}}", scanFields)
	for scan := q.Ops[0].GetScan(); ; {
		r := u.send(q)
		if r.Code != v1.Code_OK {
			u.t.Fatalf("scan %s: %v", scanFields, r)
		}
		page := r.Results[0]
		pairs = append(pairs, page.Pairs...)
		pages++
		switch {
		case len(page.Next) == 0:
			return pairs, pages
		case !mayName(string(page.Next)):
			u.t.Fatalf("scan %s: the next page begins at %q", scanFields, page.Next)
		case scan.Reverse:
			scan.End = append(page.Next, 0)
		default:
			scan.Start = page.Next
		}
	}
}

// wantKeys checks a scan in both directions. Each value must be equal to its key.
func (u *unroutedCaller) wantKeys(scanFields string, want []string) {
	u.t.Helper()
	for _, direction := range []string{"", " reverse:true"} {
		pairs, _ := u.list(scanFields+direction, func(key string) bool { return slices.Contains(want, key) })
		var got []string
		for _, p := range pairs {
			got = append(got, string(p.Key))
			if !bytes.Equal(p.Key, p.Value) || p.Version == 0 {
				u.t.Errorf("scan %s%s: got the pair %v", scanFields, direction, p)
			}
		}
		if direction != "" {
			slices.Reverse(got)
		}
		if !slices.Equal(got, want) {
			u.t.Errorf("scan %s%s: got %q, want %q", scanFields, direction, got, want)
		}
	}
	u.want(fmt.Sprintf("ops{scan{%s count_only:true}}", scanFields), fmt.Sprintf(`OK \[DONE "" %d\]`, len(want)))
}

// putNames writes n keys whose values are their names, and returns them in order.
func (u *unroutedCaller) putNames(format string, n int) (keys []string) {
	var puts []client.Op
	for i := range n {
		keys = append(keys, fmt.Sprintf(format, i))
		puts = append(puts, client.PutOp(keys[i], []byte(keys[i])))
	}
	_, err := u.Client().Batch(u.t.Context(), puts...)
	mustSucceed(u.t, err)
	return keys
}

func sessionText(seq int) string {
	return fmt.Sprintf("session{client_id:7 birth_ms:%d seq:%d lowest:%[2]d} ", time.Now().Truncate(time.Hour).UnixMilli(), seq)
}

func TestAnyNodeServesRequestsWithoutAGroup(t *testing.T) {
	withUnroutedCaller(t, func(t *testing.T, u *unroutedCaller) {
		keys := keyOfEachGroup(u.Cluster)
		a, b := keys[0], keys[len(keys)-1]
		shardOfA, _ := u.Locate(a)
		withKeys := strings.NewReplacer("$a", a, "$b", b, "$shard", fmt.Sprint(shardOfA), "$other", fmt.Sprint(shardOfA%31+1)).Replace
		for _, step := range [][2]string{
			{`ops{put{key:"$a" value:"1"}}`, `OK \[DONE`},
			{`ops{get{key:"$a"}}`, `OK \[DONE "1"`},
			{`shard:$shard ops{get{key:"$a"}}`, `OK \[DONE "1"`},
			{`shard:$other ops{get{key:"$a"}}`, `INVALID .*omit the shard`},
			{`consistency:STALE staleness_ms:1000 ops{get{key:"$b"}}`, `OK \[ABSENT`},
			{`ops{incr{key:"$a" by:1}} ops{incr{key:"$b" by:5}}`, `OK \[DONE "" 2\] \[DONE "" 5\]`},
			{`compares{target:ABSENT key:"$a"} ops{delete{key:"$b"}} otherwise{get{key:"$b"}}`, `OK \[DONE "5"`},
			{sessionText(1) + `ops{incr{key:"$a" by:1}} ops{incr{key:"$b" by:1}}`, `INVALID .*only a write to one shard`},
			{sessionText(1) + `ops{run{args:["MSET","$a","0","$b","0"]}}`, `INVALID .*only a write to one shard`},
			{sessionText(1) + `ops{run{args:["EVAL","return redis.call('INCR','$b')","1","$a"]}}`, `INVALID .*only a write to one shard`},
			{sessionText(2) + `ops{get{key:"$a"}} ops{get{key:"$b"}}`, `OK \[DONE "2" 0\] \[DONE "5" 0\]`},
			{sessionText(3) + `ops{run{args:["RPUSH","list","x"]}}`, `OK \[DONE "\\x02\\x02"`},
			{sessionText(3) + `ops{run{args:["RPUSH","list","x"]}}`, `OK \[DONE "\\x02\\x02"`},
			{`session{client_id:8 birth_ms:9000000000000000 seq:1} ops{delete{key:"$a"}}`, `SESSION_EXPIRED`},
			{`session{client_id:8 seq:1} ops{delete{key:"$a"}}`, `INVALID .*birth_ms`},
			{`session{birth_ms:1 seq:1} ops{delete{key:"$a"}}`, `INVALID .*needs client_id`},
			{`session{client_id:8 birth_ms:1800000000 seq:1} ops{delete{key:"$a"}}`, `INVALID .*Unix milliseconds`},
			{`session{client_id:8 birth_ms:1800000000000} ops{delete{key:"$a"}}`, `INVALID .*needs seq`},
			{`ops{run{args:["RENAME","$a","$b"]}} ops{run{args:["GET","$b"]}}`, `OK \[DONE ".*OK" 0\] \[DONE ".*2"`},
			{`ops{run{args:["DBSIZE"]}}`, `OK \[DONE "\\x02\\x04"`},
			{`ops{run{args:["SUBSCRIBE","x"]}}`, `INVALID .*needs a Redis connection`},
			{`ops{run{}}`, `INVALID .*no args`},
			{`ops{get{key:"$a"}} ops{run{args:["GET","$a"]}}`, `INVALID .*either Redis commands or`},
			{`ops{get{}}`, `INVALID .*key is empty`},
			{`ops{}`, `INVALID`},
			{``, `INVALID .*no operations`},
			{`ops{clear{}}`, `INVALID .*whole {tag}`},
			{`ops{put{key:"{t}1"}} ops{clear{prefix:"l"}}`, `INVALID .*whole {tag}`},
			{`compares{key:"$a"} otherwise{clear{prefix:"l"}}`, `INVALID .*whole {tag}`},
			{`ops{get{key:"$a"}} ops{scan{}}`, `INVALID .*only operation`},
			{`ops{put{key:"{t}1"}} ops{put{key:"{t}2"}} ops{scan{prefix:"{t}"}}`, `OK .* \[DONE "" 2\]$`},
			{`ops{get{key:"$a"}} ops{get{key:"$b"}} ops{clear{prefix:"{t}"}}`, `INVALID .*several shards`},
			{`ops{clear{prefix:"{t}"}}`, `OK`},
			{`ops{scan{count_only:true}}`, `OK \[DONE "" 2\]`},
			{`outcome{client_id:7 birth_ms:1 seq:1}`, `INVALID .*repeat the write`},
		} {
			u.want(withKeys(step[0]), step[1])
		}

		keys = u.putNames("k/%03d", 300) // The values of a page of this size are read in two batches.
		u.wantKeys(`prefix:"k/"`, keys)
		u.wantKeys(`prefix:"k/" limit:40`, keys)
		u.wantKeys(`start:"k/010" end:"k/020" limit:5`, keys[10:20])
		u.wantKeys(`prefix:"none"`, nil)
		u.checkLargeValues()
		u.checkOtherRPCs()
	})
}

func (u *unroutedCaller) checkLargeValues() {
	sizes := []int{200_000, 200_000, 0, 200_000, 200_000, 200_000, 200_000, 1_500_000}
	for i, size := range sizes {
		q := parseRequest(u.t, `ops{put{key:"large/%d"}}`, i)
		q.Ops[0].GetPut().Value = make([]byte, size)
		if r := u.send(q); r.Code != v1.Code_OK {
			u.t.Fatal(r)
		}
	}
	pairs, pages := u.list(`prefix:"large/"`, func(string) bool { return true })
	var got []int
	for _, p := range pairs {
		got = append(got, len(p.Value)+int(p.Type))
	}
	// The last string is too large for a page, so it has the type 64 instead of a value.
	if want := append(sizes[:7:7], 64); !slices.Equal(got, want) || pages != 2 {
		u.t.Errorf("a scan of large values has %d pages with the sizes %v, want 2 pages with %v", pages, got, want)
	}
	for _, request := range []string{`ops{get{key:"large/7"}}`, sessionText(9) + `ops{delete{key:"large/7" previous:true}}`} {
		if r := u.send(parseRequest(u.t, "reply_bytes:100000 %s", request)); r.Code != v1.Code_BUSY || r.NeedBytes < 1_500_000 {
			u.t.Errorf("%s with too few reply_bytes: got %v with need_bytes %d, want BUSY with the size", request, r.Code, r.NeedBytes)
		}
		if r := u.send(parseRequest(u.t, "%s", request)); r.Code != v1.Code_OK || len(r.Results[0].Value) != 1_500_000 {
			u.t.Errorf("%s: got %v %s in %d bytes, want the whole value", request, r.Code, r.Message, r.SizeVT())
		}
	}
}

func (u *unroutedCaller) checkOtherRPCs() {
	kv := v1.NewKVClient(u.Conn(0))
	batch, err := kv.Batch(u.ctx)
	mustSucceed(u.t, err)
	mustSucceed(u.t, batch.Send(&v1.BatchRequest{Requests: []*v1.Request{parseRequest(u.t, `ops{get{key:"a"}}`)}}))
	responses, err := batch.Recv()
	mustSucceed(u.t, err)
	if r := responses.Responses[0]; r.Code != v1.Code_INVALID || !strings.Contains(r.Message, "names no group") {
		u.t.Errorf("Batch without a group: got %v, want INVALID with the reason", r)
	}
	watch, err := kv.Watch(u.ctx, &v1.WatchRequest{Key: []byte("a")})
	mustSucceed(u.t, err)
	if r, err := watch.Recv(); r.GetCode() != v1.Code_INVALID || !strings.Contains(r.GetMessage(), "names no group") {
		u.t.Errorf("Watch without a group: got %v, %v, want INVALID with the reason", r, err)
	}
}

// TestRequestsWithoutAGroupHaveOnlyTheRightsOfTheirUser matters because the leaders get these requests from a node.
func TestRequestsWithoutAGroupHaveOnlyTheRightsOfTheirUser(t *testing.T) {
	withUnroutedCaller(t, func(t *testing.T, u *unroutedCaller) {
		readable := slices.Concat(u.putNames("app:%02d", 30), u.putNames("mid:%02da", 30))
		u.putNames("mid:%02db", 30)
		u.putNames("secret%d", 30)
		u.putNames("{t}%d", 3)
		readable = append(readable, "{t}1")
		admin := connTo(u.Cluster, 0)
		defer admin.close()
		_, err := admin.do("ACL SETUSER app on >pw ~app:* %R~mid:*a %R~{t}1 +@all -@admin -@dangerous -append")
		mustSucceed(t, err)
		u.ctx = metadata.AppendToOutgoingContext(u.ctx, "flotilla-login-user-bin", "app", "flotilla-login-password-bin", "pw")
		for i := range nodes {
			wait.For(t, "the node knows the user", func() bool {
				r, err := v1.NewKVClient(u.Conn(i)).Do(u.ctx, parseRequest(t, `ops{get{key:"app:00"}}`))
				return err == nil && r.Code == v1.Code_OK
			})
		}

		for _, request := range []string{
			`ops{get{key:"secret1"}}`,
			`ops{put{key:"mid:00a"}}`,
			`ops{append{key:"app:00"}}`,
			`ops{put{key:"app:00"}} ops{delete{key:"secret1"}}`,
			`compares{target:VALUE key:"secret1" value:"secret1"} ops{put{key:"app:00"}}`,
			`compares{key:"app:none"} otherwise{get{key:"secret1"}}`,
			`ops{get{key:"app:00"}} ops{scan{prefix:"{t}"}}`,
			`ops{scan{prefix:"secret"}}`,
			`ops{clear{prefix:"{t}"}}`,
			`ops{put{key:"app:00" type:1}}`,
			`ops{splice{key:"app:00"}}`,
			`ops{run{args:["GET","secret1"] user:"default"}}`,
			`ops{run{args:["COPY","secret1","app:00","REPLACE"] keys:2}}`,
			`ops{run{args:["SET","secret1","x"] dry_run:true}}`,
			`ops{run{args:["GET","app:00"] once{key:"secret1" id:"1" digest:"0123456789abcdef" keep_ms:1000}}}`,
		} {
			u.want(request, "INVALID NOPERM")
		}
		for _, fields := range []string{
			`frame:"x"`, `txn{step:RESOLVE verdict:ABORTED}`, `programs{}`, `spread:true`, `nearby:true`, `owner_gone:true`,
			`further{shards:1}`, `outcome{}`,
		} {
			u.want(fields+` ops{scan{}}`, "INVALID a request without a group cannot")
		}
		u.want(`ops{scan{by_shard:true count_only:true}}`, "INVALID .*by_shard")
		u.want(`ops{scan{place_before:1}}`, "INVALID .*place_before")
		u.want(`ops{run{args:["EVAL","return redis.call('GET','secret1')","0"] user:"default"}}`, `OK \[DONE ".*can't access`)
		u.want(`ops{run{args:["EVAL","return redis.call('GET','app:01')","0"]}}`, `OK \[DONE ".*app:01"`)
		u.want(`ops{incr{key:"app:m" by:1}} ops{incr{key:"app:n" by:1}} ops{delete{key:"app:m"}} ops{delete{key:"app:n"}}`, "OK")

		u.wantKeys("", readable)
		u.wantKeys("limit:7", readable)
		u.wantKeys(`prefix:"{t}"`, []string{"{t}1"})
		if log, err := admin.do("ACL LOG"); err != nil || !strings.Contains(fmt.Sprint(log), "KV/Do") {
			t.Errorf("the access log has no refusal of KV.Do: %v, %v", log, err)
		}
	})
}

// TestAWriteWithoutAGroupTakesEffectOnce sends each increment to all nodes, before, during and after a fault. One copy of
// each is late, so that it arrives at the next leader or the next group.
func TestAWriteWithoutAGroupTakesEffectOnce(t *testing.T) {
	t.Parallel()
	for _, f := range []fault{isolatedLeader, movedShard} {
		t.Run(f.name, func(t *testing.T) { runScenario(t, f, "counter", checkRepeatedIncrements) })
	}
}

func checkRepeatedIncrements(s *scenario) {
	retryCodes := []v1.Code{v1.Code_UNKNOWN, v1.Code_UNAVAILABLE, v1.Code_NO_QUORUM, v1.Code_BUSY}
	birth, seq := time.Now().UnixMilli(), 0
	increment := func(node, seq int) {
		q := parseRequest(s.t, `timeout_ms:500 session{client_id:7 birth_ms:%d seq:%d lowest:1} ops{incr{key:"counter" by:1}}`, birth, seq)
		for ; s.t.Context().Err() == nil; node = (node + 1) % nodes {
			r, err := v1.NewKVClient(s.Conn(node)).Do(s.t.Context(), q)
			if err != nil || slices.Contains(retryCodes, r.Code) {
				continue
			}
			if r.Code != v1.Code_OK || r.Results[0].Number != int64(seq) {
				s.t.Errorf("increment %d at node %d: %v", seq, node, r)
			}
			return
		}
	}
	s.scheduleFault(time.Second / 2)
	s.every(2*callInterval, func() {
		seq++
		for node := range nodes {
			increment(node, seq)
		}
		increment(seq%nodes, 1+seq/2)
	})
	s.runFault()
	s.finish()
	if item, err := s.Client().Get(s.t.Context(), "counter"); err != nil || string(item.Value) != strconv.Itoa(seq) || seq < 3 {
		s.t.Errorf("the counter is %s (%v) after %d increments", item.Value, err, seq)
	}
}

// TestTheManualsGrpcurlCommands sends the JSON of each command in docs/reference/grpc.md.
func TestTheManualsGrpcurlCommands(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/grpc.md")
	mustSucceed(t, err)
	_, section, _ := strings.Cut(string(page), "\n## gRPC without routing\n")
	commands := regexp.MustCompile(`(?m)^grpcurl -plaintext -d '(.*)' 127.0.0.1:7000 (\S+)$`).FindAllStringSubmatch(section, -1)
	_, shownGet, _ := strings.Cut(section, "```json\n")
	shownGet, _, _ = strings.Cut(shownGet, "```")
	wants := []string{
		`{"compared": true, "results": [{"version": 1}]}`,
		shownGet,
		`{"compared": true, "results": [{"count": 1, "pairs": [{"key": "Z3JlZXRpbmc=", "value": "aGVsbG8=", "version": 1}]}]}`,
		`{"compared": true, "results": [{"value": "AgI="}]}`,
		`{"compared": true, "results": [{"number": 1, "version": 3}]}`,
	}
	if len(commands) != len(wants) || len(commands) != strings.Count(section, "\ngrpcurl ") {
		t.Fatalf("found %d commands, want %d", len(commands), len(wants))
	}
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1, Replicas: 1})
		expand := strings.NewReplacer(`'"$CLIENT_ID"'`, " 18446744073709551615", `'"$BIRTH_MS"'`, fmt.Sprint(time.Now().Unix(), "000")).Replace
		for i, command := range commands {
			var q v1.Request
			var got, want v1.Response
			mustSucceed(t, protojson.Unmarshal([]byte(expand(command[1])), &q))
			mustSucceed(t, protojson.Unmarshal([]byte(wants[i]), &want))
			mustSucceed(t, c.Conn(0).Invoke(t.Context(), "/"+command[2], &q, &got))
			want.Moment, want.SpentUs, want.LogUs = got.Moment, got.SpentUs, got.LogUs
			if !proto.Equal(&got, &want) {
				t.Errorf("%s: got %v, want %v", command[0], &got, &want)
			}
		}
	})
}
