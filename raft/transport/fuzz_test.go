package transport

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"reflect"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

func mustMarshal(f *testing.F, m proto.Message) []byte {
	f.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		f.Fatal(err)
	}
	return b
}

// FuzzSnapshotWire decodes arbitrary snapshot and liveness messages. A message that is accepted must be within bounds,
// and a header must survive being encoded again.
func FuzzSnapshotWire(f *testing.F) {
	h := testHeader()
	f.Add(mustMarshal(f, h.encode()))
	f.Add(mustMarshal(f, chunk{number: 3, data: []byte("data"), last: true}.encode()))
	f.Add(mustMarshal(f, snapshotReply{next: 4, refusal: refusalBusy, message: "m"}.encode()))
	f.Add(mustMarshal(f, encodePing(envelope{clusterID: "c", from: 1, to: 2, boot: 3, protocols: protocol.OwnRange()}.encode(), ping{boot: 3, seq: 5, clock: 7, echoSeq: 2, echoBoot: 9, rtt: time.Second})))
	f.Fuzz(func(t *testing.T, b []byte) {
		header := new(flotillav1.SnapshotHeader)
		if proto.Unmarshal(b, header) == nil {
			if h, err := decodeHeader(header); err == nil {
				if h.Term > wireMax || h.Mark.Index > wireMax || h.Mark.Index == 0 || h.BytesEstimate < 0 {
					t.Fatalf("an invalid message was accepted: %+v", h)
				}
				if decoded, err := decodeHeader(h.encode()); err != nil || !reflect.DeepEqual(decoded, h) {
					t.Fatalf("encoding and decoding %+v returned %+v and error %v", h, decoded, err)
				}
			}
		}
		wireChunk := new(flotillav1.SnapshotChunk)
		if proto.Unmarshal(b, wireChunk) == nil {
			if c, err := decodeChunk(wireChunk); err == nil && len(c.data) > SnapshotChunkBytesMax && !c.cancel {
				t.Fatalf("an invalid message was accepted: %d bytes", len(c.data))
			}
			decodeEnvelope(wireChunk.GetEnvelope()).check(Identity{ClusterID: "c", Self: 2, Boot: 1}, protocol.OwnRange())
		}
		reply := new(flotillav1.SnapshotReply)
		if proto.Unmarshal(b, reply) == nil {
			decodeSnapshotReply(reply)
		}
		wirePing := new(flotillav1.LivenessPing)
		if proto.Unmarshal(b, wirePing) == nil {
			l := newLink(3 /* selfBoot */)
			now := time.UnixMilli(1_700_000_000_000)
			for range 2 {
				l.nextPing(now, now.UnixMilli())
				l.handlePing(now, decodePing(9 /* boot */, wirePing), time.Second)
				now = now.Add(100 * time.Millisecond)
				l.clockNow(now)
				l.expire(now, time.Second)
			}
			if l.rtt < -1 {
				t.Fatalf("the measured round trip is negative: %v", l.rtt)
			}
		}
	})
}

// cannedStream is a snapshot stream that returns a fixed list of chunks.
type cannedStream struct {
	snapshotServer
	ctx    context.Context
	chunks []*flotillav1.SnapshotChunk
}

func (s *cannedStream) Context() context.Context             { return s.ctx }
func (s *cannedStream) Send(*flotillav1.SnapshotReply) error { return nil }

func (s *cannedStream) RecvMsg(dst any) error {
	if len(s.chunks) == 0 {
		return io.EOF
	}
	dst.(*pooledChunk).Message.SnapshotChunk = s.chunks[0]
	s.chunks = s.chunks[1:]
	return nil
}

// snapshotSink is a Handler that handles only snapshots.
type snapshotSink struct {
	Handler
	received []byte
	done     bool
}

func (k *snapshotSink) HandleSnapshot(_ context.Context, _ raft.NodeID, _ SnapshotHeader, next func() ([]byte, error)) error {
	var err error
	k.received, err = readAll(next)
	k.done = err == nil
	return err
}

// FuzzSnapshotStream feeds arbitrary chunks to the snapshot receiver. The handler must get only intact chunks, in
// order, and must see the end only after the last chunk. The stream must not outlive the transport.
func FuzzSnapshotStream(f *testing.F) {
	h := testHeader()
	hello := &flotillav1.SnapshotChunk{Envelope: envelope{clusterID: "c", from: 1, to: 2, boot: 3, protocols: protocol.OwnRange()}.encode(), Header: h.encode(), Transfer: 1}
	encodeStream := func(chunks ...*flotillav1.SnapshotChunk) (b []byte) {
		for _, c := range chunks {
			data := mustMarshal(f, c)
			b = append(append(b, byte(len(data)>>8), byte(len(data))), data...)
		}
		return b
	}
	f.Add(encodeStream(hello, chunk{data: []byte("a")}.encode(), chunk{number: 1, data: []byte("b"), last: true}.encode()))
	f.Add(encodeStream(hello, chunk{number: 1}.encode()))
	f.Add(encodeStream(hello, chunk{cancel: true}.encode()))
	f.Add(encodeStream(hello, &flotillav1.SnapshotChunk{Data: []byte("x"), Checksum: 1}))
	f.Add(encodeStream(hello, hello, hello))
	f.Add(encodeStream(chunk{data: []byte("a"), last: true}.encode()))
	f.Fuzz(func(t *testing.T, b []byte) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := &cannedStream{ctx: ctx}
		for len(b) > 2 {
			n := min(int(b[0])<<8|int(b[1]), len(b)-2)
			c := new(flotillav1.SnapshotChunk)
			if proto.Unmarshal(b[2:2+n], c) != nil {
				return
			}
			s.chunks = append(s.chunks, c)
			b = b[2+n:]
		}
		want, complete := expectedData(s.chunks)
		tr, err := New(Options{Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		sink := new(snapshotSink)
		if err := tr.Start(Identity{ClusterID: "c", Self: 2, Boot: 1}, sink); err != nil {
			t.Fatal(err)
		}
		_ = (&bulkService{t: tr}).Snapshot(s)
		cancel()   // gRPC also cancels the context when its handler returns.
		tr.Close() // Close waits for the handler.
		endedEarly := sink.done && (!complete || len(sink.received) != len(want))
		if !bytes.HasPrefix(want, sink.received) || endedEarly {
			t.Fatalf("the handler received %q of %q; it saw the end: %v; the stream was complete: %v", sink.received, want, sink.done, complete)
		}
	})
}

// expectedData returns the data that a handler may receive from a stream, and whether the stream is complete.
func expectedData(chunks []*flotillav1.SnapshotChunk) (data []byte, complete bool) {
	next := uint64(0)
	for _, c := range chunks[min(1, len(chunks)):] {
		decoded, err := decodeChunk(c)
		if err != nil || decoded.cancel || decoded.number > next {
			return data, false
		}
		if decoded.number < next {
			continue
		}
		data = append(data, decoded.data...)
		next++
		if decoded.last {
			return data, true
		}
	}
	return data, false
}
