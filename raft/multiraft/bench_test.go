package multiraft

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// sink is a minimal state machine that only stores each command.
type sink struct{}

func (sink) Apply(b *statestore.Batch, e Applied, results []any) error {
	for i := range e.Commands {
		b.Set(e.Commands[i][:16], e.Commands[i])
		results[i] = nil
	}
	return nil
}
func (sink) Finish(*statestore.Batch)           {}
func (sink) Restored(*statestore.Replica) error { return nil }
func (sink) Committed(raft.Index)               {}

// BenchmarkPropose proposes commands of 256 or 16 bytes at the leaders, with many in flight. It runs three hosts in one
// process, on the real disk. GOMAXPROCS matters, because a blocking sync holds a P. Use -cpu 8 on a machine with two
// cores.
func BenchmarkPropose(b *testing.B) {
	// Each case gives the number of groups, the number of proposals in flight, and the size of a command in bytes.
	for _, c := range []struct{ groups, inFlight, size int }{
		{1, 1, 256}, {1, 64, 256}, {1, 1024, 256}, {48, 64, 256}, {48, 256, 256}, {48, 1024, 256}, {256, 1024, 256}, {48, 10_000, 16},
	} {
		b.Run(fmt.Sprintf("groups=%d/inflight=%d/size=%d", c.groups, c.inFlight, c.size), func(b *testing.B) {
			command := make([]byte, c.size)
			benchGroups(b, c.groups, c.inFlight, func(h *Host, g raft.GroupID, done func(error)) {
				h.Propose(g, command, func(r Result) { done(r.Err) })
			})
		})
	}
}

// BenchmarkReadIndex is like BenchmarkPropose, but for linearizable reads.
func BenchmarkReadIndex(b *testing.B) {
	for _, groups := range []int{1, 48} {
		b.Run(fmt.Sprintf("groups=%d/inflight=1024", groups), func(b *testing.B) {
			benchGroups(b, groups, 1024, func(h *Host, g raft.GroupID, done func(error)) {
				h.ReadIndex(g, ReadOptions{}, func(_ raft.Index, err error) { done(err) })
			})
		})
	}
}

// benchGroups calls the given operation for the groups in rotation, each time on the leader's host.
func benchGroups(b *testing.B, groupCount, inFlight int, operation func(*Host, raft.GroupID, func(error))) {
	c := newClusterOn(b, 3, nil, func(int) (vfs.FS, string) { return vfs.Default, b.TempDir() })
	m := raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}}}
	leaders := make([]*Host, groupCount)
	for i := range groupCount {
		g := raft.GroupID(i + 2)
		for _, n := range c.nodes {
			c.must(n.host.Start(ReplicaSpec{
				Group: g, Replica: raft.ReplicaID(n.id), First: m, Preferred: preferredOf(m, g),
				NewStateMachine: func(*statestore.Replica) StateMachine { return sink{} },
			}))
		}
	}
	for i := range groupCount {
		leaders[i] = c.leader(raft.GroupID(i + 2)).host
		c.mustPropose(raft.GroupID(i+2), "0123456789abcdef")
	}
	tokens := make(chan struct{}, inFlight)
	var failed atomic.Int64
	done := func(err error) {
		if err != nil {
			failed.Add(1)
		}
		<-tokens
	}
	b.ResetTimer()
	for i := range b.N {
		tokens <- struct{}{}
		operation(leaders[i%groupCount], raft.GroupID(i%groupCount+2), done)
	}
	for range inFlight {
		tokens <- struct{}{}
	}
	b.StopTimer()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
	if n := failed.Load(); n > 0 {
		b.Errorf("%d operations failed", n)
	}
}

// BenchmarkBareWrite measures the lower bound for a replicated write over gRPC: two round trips on loopback and one
// disk sync, in sequence.
func BenchmarkBareWrite(b *testing.B) {
	server := grpc.NewServer()
	healthv1.RegisterHealthServer(server, health.NewServer())
	conn := serveBare(b, server)
	file, err := vfs.Default.Create(b.TempDir()+"/log", vfs.WriteCategoryUnspecified)
	if err != nil {
		b.Fatal(err)
	}
	defer file.Close()
	zeros := make([]byte, 1<<20)
	for offsetMiB := range int64(16) {
		if _, err := file.WriteAt(zeros, offsetMiB<<20); err != nil {
			b.Fatal(err)
		}
	}
	if err := file.Sync(); err != nil {
		b.Fatal(err)
	}
	client, record := healthv1.NewHealthClient(conn), zeros[:512]
	for i := int64(0); b.Loop(); i++ {
		for range 2 {
			if _, err := client.Check(b.Context(), new(healthv1.HealthCheckRequest)); err != nil {
				b.Fatal(err)
			}
		}
		if _, err := file.WriteAt(record, i*512%(16<<20)); err != nil {
			b.Fatal(err)
		}
		if err := file.SyncData(); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkBareStream measures the lower bound for sending a snapshot. It reads a file, sends it in one gRPC stream on
// loopback, and writes and syncs it. One operation is 512 KiB.
func BenchmarkBareStream(b *testing.B) {
	const chunk = 512 << 10
	dir := b.TempDir()
	source, err := os.Create(dir + "/from")
	if err != nil {
		b.Fatal(err)
	}
	defer source.Close()
	buffer := make([]byte, chunk)
	for i := range b.N {
		_, _ = rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)}).Read(buffer)
		if _, err := source.Write(buffer); err != nil {
			b.Fatal(err)
		}
	}
	if err := source.Sync(); err != nil {
		b.Fatal(err)
	}
	receive := func(_ any, stream grpc.ServerStream) error {
		target, err := os.Create(dir + "/to")
		if err != nil {
			return err
		}
		defer target.Close()
		for {
			var m wrapperspb.BytesValue
			if err := stream.RecvMsg(&m); err == io.EOF {
				return errors.Join(target.Sync(), stream.SendMsg(new(wrapperspb.BytesValue)))
			} else if err != nil {
				return err
			}
			if _, err := target.Write(m.Value); err != nil {
				return err
			}
		}
	}
	server := grpc.NewServer()
	method := grpc.StreamDesc{StreamName: "Take", Handler: receive, ClientStreams: true, ServerStreams: true}
	server.RegisterService(&grpc.ServiceDesc{ServiceName: "bare", HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{method}}, nil)
	conn := serveBare(b, server)
	b.SetBytes(chunk)
	b.ResetTimer()
	stream, err := conn.NewStream(b.Context(), &method, "/bare/Take")
	if err != nil {
		b.Fatal(err)
	}
	for i := range int64(b.N) {
		if _, err := source.ReadAt(buffer, i*chunk); err != nil {
			b.Fatal(err)
		}
		if err := stream.SendMsg(wrapperspb.Bytes(buffer)); err != nil {
			b.Fatal(err)
		}
	}
	if err := errors.Join(stream.CloseSend(), stream.RecvMsg(new(wrapperspb.BytesValue))); err != nil {
		b.Fatal(err)
	}
}

// serveBare starts the server on loopback, and returns a connection to it.
func serveBare(b *testing.B, server *grpc.Server) *grpc.ClientConn {
	b.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	go server.Serve(listener)
	b.Cleanup(server.Stop)
	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { conn.Close() })
	return conn
}
