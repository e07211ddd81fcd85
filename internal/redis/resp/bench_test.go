package resp

import (
	"io"
	"net"
	"runtime"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/parser"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// instantBackend is a backend that responds at once, so that only the server is measured.
type instantBackend struct{ shardMap *shardmap.Map }

func newInstant(shards int) *instantBackend {
	return &instantBackend{&shardmap.Map{Level: protocol.Highest, Shards: make([]shardmap.Assignment, shards)}}
}

func (b *instantBackend) Map() *shardmap.Map              { return b.shardMap }
func (b *instantBackend) Info() Info                      { return Info{} }
func (b *instantBackend) Identity() Info                  { return Info{} }
func (b *instantBackend) Leader(raft.GroupID) raft.NodeID { return 0 }
func (b *instantBackend) NewLane() Lane                   { return opsLane(b.Submit) }

func (b *instantBackend) Submit(req *flotillav1.Request, done func(*flotillav1.Response, error)) {
	resp := &flotillav1.Response{Compared: true, Results: make([]*flotillav1.Result, len(req.Ops))}
	results := make([]flotillav1.Result, len(req.Ops))
	for i := range results {
		resp.Results[i] = &results[i]
	}
	done(resp, nil)
}

// pipelineOf returns n commands of the kind that redis-benchmark sends.
func pipelineOf(n int) []byte {
	var b strings.Builder
	for range n {
		b.WriteString(array("SET", "key:000000000123", strings.Repeat("x", 64)))
	}
	return []byte(b.String())
}

// parseAll feeds the input to the parser and counts its commands.
func parseAll(p *parser.Parser, input []byte) int {
	n := 0
	for len(input) > 0 {
		k := copy(p.ReadBuffer(), input)
		p.AddReceived(k)
		input = input[k:]
		for {
			args, err := p.Next()
			if err != nil {
				panic(err)
			}
			if args == nil {
				break
			}
			n++
		}
	}
	return n
}

func BenchmarkParser(b *testing.B) {
	const n = 1000
	input := pipelineOf(n)
	p := parser.New()
	b.ReportAllocs()
	b.SetBytes(int64(len(input)) / n)
	for i := 0; i < b.N; i += n {
		parseAll(p, input)
	}
}

func BenchmarkWriter(b *testing.B) {
	w := &reply.Writer{Out: io.Discard}
	value := reply.Bulk(make([]byte, 64))
	ok := reply.OK()
	b.ReportAllocs()
	for b.Loop() {
		w.Reply(&value, false /* resp3 */)
		w.Reply(&ok, false /* resp3 */)
	}
}

// BenchmarkServer sends pipelines of 16 commands through the whole path of a connection.
func BenchmarkServer(b *testing.B) {
	for _, bench := range []struct{ name, command string }{
		{"GET", array("GET", "key:000000000123")},
		{"SET", array("SET", "key:000000000123", strings.Repeat("x", 64))},
		{"PING", array("PING")},
	} {
		b.Run(bench.name, func(b *testing.B) {
			s := start(b, newInstant(1024), nil)
			nc, err := net.Dial("tcp", s.Addr().String())
			if err != nil {
				b.Fatal(err)
			}
			defer nc.Close()
			const depth = 16
			in := []byte(strings.Repeat(bench.command, depth))
			io.ReadFull(nc, nil)
			replyBytes := map[string]int{"GET": 5, "SET": 5, "PING": 7}[bench.name]
			if bench.name == "GET" {
				replyBytes = len("$0\r\n\r\n")
			}
			out := make([]byte, depth*replyBytes)
			b.ReportAllocs()
			for i := 0; i < b.N; i += depth {
				if _, err := nc.Write(in); err != nil {
					b.Fatal(err)
				}
				if _, err := io.ReadFull(nc, out); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkIdleConnection measures the memory that connectionBytes estimates. The result includes the client's socket.
func BenchmarkIdleConnection(b *testing.B) {
	const n = 400
	usedBytes := func() float64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc + m.StackInuse)
	}
	for b.Loop() {
		s, _ := startModel(b, 16, nil)
		bytesBefore := usedBytes()
		var clients []*rawClient
		for i := range n {
			c := dial(b, s.Addr().String())
			c.do("SET", "k", "v")
			c.do("GET", "k")
			c.send(array("BLPOP", itoa(int64(i)), "0"))
			c.r = nil
			clients = append(clients, c)
		}
		wait.For(b, "all are blocked", func() bool { return s.blocked.blockedCount() == n })
		b.ReportMetric((usedBytes()-bytesBefore)/n, "B/connection")
		for _, c := range clients {
			c.nc.Close()
		}
	}
}

// TestAllocations checks that the parser allocates only its input chunks, and that the writer allocates nothing.
func TestAllocations(t *testing.T) {
	const n = 1000
	input := pipelineOf(n)
	p := parser.New()
	if got := testing.AllocsPerRun(20, func() { parseAll(p, input) }) / n; got > 0.01 {
		t.Errorf("the parser allocates %.3f times per command, want at most 0.01", got)
	}
	w := &reply.Writer{Out: io.Discard}
	replies := []reply.Reply{reply.Bulk(make([]byte, 64)), reply.OK(), reply.Int(12345), reply.Null(), reply.Error("ERR x"), reply.Bulks([][]byte{nil, {}})}
	if got := testing.AllocsPerRun(1000, func() {
		for i := range replies {
			w.Reply(&replies[i], i%2 == 0 /* resp3 */)
		}
	}); got > 0.01 {
		t.Errorf("the writer allocates %.3f times for %d replies, want 0", got, len(replies))
	}
}
